package readsinput

import (
	"slices"
	"strings"
)

// A list holds names, separated by white space.
type list string

func (l list) has(name string) bool {
	for field := range strings.FieldsSeq(string(l)) {
		if field == name {
			return true
		}
	}
	return false
}

// An options value lists the known options of a program. Options of one letter may be combined, as in
// -xzf, and a value may be attached, as in -C/opt or --directory=/opt.
type options struct {
	flags    list // take no value
	valued   list // take a value
	attached list // take a value only if it is attached, as in -pSECRET
	paired   list // take two values
	sources  list // take the name of the input file, which must be "-"

	endAtOperand bool // the words after the first operand are operands too
	firstIsFlags bool // the first argument needs no dash, as in "tar xzf -"
}

// arguments are the parsed arguments of a program.
type arguments struct {
	options  map[string]word // the last value of each option that is present
	operands []word
}

// hasAny reports whether one of the named options is present.
func (a arguments) hasAny(names list) bool {
	for name := range a.options {
		if names.has(name) {
			return true
		}
	}
	return false
}

// parse separates options from operands. It fails if an option is unknown, lacks its value, or names an
// input file.
func (o options) parse(words []word) (args arguments, ok bool) {
	if o.firstIsFlags {
		words = o.withDashes(words)
	}
	p := &optionParser{known: o, rest: slices.Clip(words), found: make(map[string]word)}

	var operands []word
	for len(p.rest) > 0 {
		next := p.rest[0]
		isOperand := !o.isOption(next.text)
		if isOperand && o.endAtOperand {
			break
		}
		p.rest = p.rest[1:]
		if next.text == "--" {
			break
		}

		if isOperand {
			operands = append(operands, next)
		} else if !p.parseWord(next.text) {
			return arguments{}, false
		}
	}

	// Without earlier operands, Insert copies nothing, so a chain of wrappers takes linear time.
	return arguments{options: p.found, operands: slices.Insert(p.rest, 0, operands...)}, true
}

func (o options) isOption(text string) bool {
	if strings.HasPrefix(text, "-") {
		return text != "-" || o.flags.has("-")
	}
	name, _, hasValue := strings.Cut(text, "=") // as in dd's of=FILE
	return hasValue && o.needsValue(name)
}

func (o options) needsValue(name string) bool {
	return o.valued.has(name) || o.sources.has(name)
}

// withDashes rewrites arguments such as "xfC - /opt" as "-x -f - -C /opt".
func (o options) withDashes(words []word) []word {
	if len(words) == 0 || strings.HasPrefix(words[0].text, "-") {
		return words
	}

	var dashed []word
	rest := words[1:]
	for _, letter := range words[0].text {
		name := "-" + string(letter)
		dashed = append(dashed, word{text: name})
		if o.needsValue(name) && len(rest) > 0 {
			dashed = append(dashed, rest[0])
			rest = rest[1:]
		}
	}
	return slices.Concat(dashed, rest)
}

// An optionParser holds the state of [options.parse]. Its methods report whether they succeeded.
type optionParser struct {
	known options
	rest  []word
	found map[string]word
}

// parseWord parses a word that holds one option, or several options of one letter.
func (p *optionParser) parseWord(text string) bool {
	isLetters := strings.HasPrefix(text, "-") && !strings.HasPrefix(text, "--") && !p.known.flags.has(text)
	if !isLetters {
		name, value, isAttached := strings.Cut(text, "=")
		return p.parseOption(name, value, isAttached)
	}

	for i := 1; i < len(text); i++ {
		name, value := "-"+text[i:i+1], text[i+1:]
		if !p.known.flags.has(name) {
			return p.parseOption(name, value, value != "")
		}
		p.found[name] = word{}
	}
	return true
}

// parseOption records one option. If it needs a value and none is attached, it takes the next word.
func (p *optionParser) parseOption(name, attached string, isAttached bool) bool {
	switch {
	case p.known.flags.has(name) && !isAttached:
		p.found[name] = word{}
	case p.known.attached.has(name), p.known.needsValue(name) && isAttached:
		p.found[name] = word{text: attached}
	case p.known.needsValue(name) && len(p.rest) >= 1:
		p.found[name] = p.rest[0]
		p.rest = p.rest[1:]
	case p.known.paired.has(name) && len(p.rest) >= 2:
		p.found[name] = p.rest[1]
		p.rest = p.rest[2:]
	default:
		return false
	}
	return !p.known.sources.has(name) || p.found[name].meansStdin()
}
