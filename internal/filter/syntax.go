package filter

import (
	"regexp"
	"strconv"
	"strings"
)

// A node is a part of an expression: a junction, a group, a negation or a comparison.
type node interface{ place() span }

// A span is the offsets of a node in the expression.
type span struct{ start, end int }

func (s span) place() span { return s }

// A junction is two or more operands that are joined by "and", or by "or".
type junction struct {
	span
	isAnd    bool
	operands []node
}

// A group is a pair of parentheses.
type group struct {
	span
	inner node
}

// A negation is "not", followed by its operand.
type negation struct {
	span
	operand node
}

// A comparison is a single test, such as Meta.env not matches "^prod".
type comparison struct {
	span
	selector  string // as written, such as Meta.env or Meta["env"]
	operator  operator
	isNegated bool   // the operator is "!=" or contains "not", as in "not matches" and "not in"
	value     string // as written; empty for "is empty"
}

// An operator is the test that a comparison performs.
type operator int

const (
	opEquals operator = iota
	opEmpty
	opContains // "in" is the same, with the sides swapped
	opMatches
)

// The syntax of the words of an expression. A string ends at the next quotation mark of its kind,
// even if a backslash precedes that mark. No word is reserved, so "not" can also be a name.
const (
	nameSyntax     = `[a-zA-Z]\w*`
	stringSyntax   = "(?:\"[^\"]*\"|`[^`]*`)"
	selectorSyntax = nameSyntax + `(?:\.` + nameSyntax + `|\[\s*` + stringSyntax + `\s*\])*`
	valueSyntax    = selectorSyntax + `|` + stringSyntax + `|-?\d+(?:\.\d+)?`
)

var (
	stringLiteral = regexp.MustCompile(stringSyntax)
	stringOrSpace = regexp.MustCompile(stringSyntax + `|\s+`)
	pathElement   = regexp.MustCompile(nameSyntax + `|` + stringSyntax)

	selectorToken = regexp.MustCompile(`^` + selectorSyntax)
	valueToken    = regexp.MustCompile(`^(?:` + valueSyntax + `)`)

	orToken    = regexp.MustCompile(`^\s+or\s+`)
	andToken   = regexp.MustCompile(`^\s+and\s+`)
	notToken   = regexp.MustCompile(`^not\s+`)
	openToken  = regexp.MustCompile(`^\(\s*`)
	closeToken = regexp.MustCompile(`^\s*\)`)
	startToken = regexp.MustCompile(`^\s*`)
	endToken   = regexp.MustCompile(`^\s*$`)
)

// A form is one way to write a comparison.
type form struct {
	token        *regexp.Regexp // the operator, and the white space around it
	operator     operator
	isValueFirst bool
}

var forms = []form{
	{token: regexp.MustCompile(`^\s*[=!]=\s*`), operator: opEquals},
	{token: regexp.MustCompile(`^\s+(not\s+)?contains\s+`), operator: opContains},
	{token: regexp.MustCompile(`^\s+(not\s+)?matches\s+`), operator: opMatches},
	{token: regexp.MustCompile(`^\s+is\s+(not\s+)?empty`), operator: opEmpty},
	{token: regexp.MustCompile(`^\s+(not\s+)?in\s+`), operator: opContains, isValueFirst: true},
}

// A parser has a method for each rule of the grammar. Each of these methods returns nil if the text
// at the offset does not follow its rule.
//
//	alternatives = conditions { "or" conditions }
//	conditions   = condition { "and" condition }
//	condition    = "not" condition | "(" alternatives ")" | comparison
type parser struct {
	expression string
	offset     int // of what is still to be parsed
}

// parse parses an expression. It accepts every expression that Consul accepts, and some others.
func parse(expression string) (root node, isValid bool) {
	p := parser{expression: expression}
	p.take(startToken)
	root = p.alternatives()
	return root, root != nil && endToken.MatchString(expression[p.offset:])
}

// take consumes a token and returns it. It returns "" if the token is not next.
func (p *parser) take(token *regexp.Regexp) string {
	text := token.FindString(p.expression[p.offset:])
	p.offset += len(text)
	return text
}

func (p *parser) alternatives() node { return p.junction(orToken, p.conditions) }
func (p *parser) conditions() node   { return p.junction(andToken, p.condition) }

// junction parses one or more operands with a separator between them.
func (p *parser) junction(separator *regexp.Regexp, parseOperand func() node) node {
	start := p.offset
	var operands []node
	for {
		operand := parseOperand()
		if operand == nil {
			return nil
		}

		operands = append(operands, operand)
		if p.take(separator) == "" {
			break
		}
	}

	if len(operands) == 1 {
		return operands[0]
	}
	return junction{span: p.since(start), isAnd: separator == andToken, operands: operands}
}

// since returns the span of what was parsed since start.
func (p *parser) since(start int) span { return span{start: start, end: p.offset} }

func (p *parser) condition() node {
	start := p.offset
	if p.take(notToken) != "" {
		if operand := p.condition(); operand != nil {
			return negation{span: p.since(start), operand: operand}
		}
		p.offset = start // the word may be a value, as in: not in Meta
	}

	if p.take(openToken) == "" {
		return p.comparison()
	}
	inner := p.alternatives()
	if inner == nil || p.take(closeToken) == "" {
		return nil
	}
	return group{span: p.since(start), inner: inner}
}

func (p *parser) comparison() node {
	start := p.offset
	for _, f := range forms {
		p.offset = start
		c := comparison{operator: f.operator}

		var operatorText string
		switch {
		case f.isValueFirst:
			c.value = p.take(valueToken)
			operatorText = p.take(f.token)
			c.selector = p.take(selectorToken)
		case f.operator == opEmpty:
			c.selector = p.take(selectorToken)
			operatorText = p.take(f.token)
		default:
			c.selector = p.take(selectorToken)
			operatorText = p.take(f.token)
			c.value = p.take(valueToken)
		}

		if c.selector != "" && operatorText != "" && (c.value != "" || f.operator == opEmpty) {
			c.isNegated = strings.Contains(operatorText, "not") || strings.Contains(operatorText, "!")
			c.span = p.since(start)
			return c
		}
	}
	return nil
}

// oneLine replaces each run of white space outside the strings of an expression with one space.
func oneLine(expression string) string {
	return stringOrSpace.ReplaceAllStringFunc(strings.TrimSpace(expression), func(match string) string {
		if strings.TrimSpace(match) == "" {
			return " "
		}
		return match
	})
}

// textOf returns the text that a name, a number or a string stands for.
func textOf(word string) string {
	if text, err := strconv.Unquote(word); err == nil {
		return text
	}
	return word
}

// Depth returns how deeply the parentheses in an expression are nested, ignoring those in strings.
// The expression need not be valid.
func Depth(expression string) int {
	var depth, deepest int
	for _, r := range stringLiteral.ReplaceAllString(expression, "") {
		switch r {
		case '(':
			depth++
			deepest = max(deepest, depth)
		case ')':
			depth--
		}
	}
	return deepest
}
