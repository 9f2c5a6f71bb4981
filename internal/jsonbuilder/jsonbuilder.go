// Package jsonbuilder encodes JSON that contains the output of commands, which may be large or binary.
// The text has no NULs, which some databases reject.
package jsonbuilder

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"unicode/utf8"

	"github.com/consulexec/consulexec/internal/utf8cut"
)

// pieceSize is how much output a Builder encodes at a time.
const pieceSize = 64 << 10

// A Builder collects JSON text in pieces, and joins them once. The text may be hundreds of
// megabytes long, and package json would copy it each time its buffer grows.
type Builder struct {
	pieces [][]byte // none is empty
	err    error
}

// Bytes returns the text, or an error if a value could not be encoded.
func (b *Builder) Bytes() ([]byte, error) {
	if b.err != nil {
		return nil, b.err
	}
	return bytes.Join(b.pieces, nil), nil
}

// Add adds text as it is.
func (b *Builder) Add(text string) {
	b.pieces = append(b.pieces, []byte(text))
}

// AddComma adds a comma, unless an object or an array has just begun.
func (b *Builder) AddComma() {
	last := b.pieces[len(b.pieces)-1]
	if end := last[len(last)-1]; end != '{' && end != '[' {
		b.Add(",")
	}
}

// AddFields adds the fields of a struct, without the braces around them.
func (b *Builder) AddFields(object any) {
	text, err := Marshal(object)
	if err != nil {
		b.err = err
		return
	}

	if fields := text[1 : len(text)-1]; len(fields) > 0 {
		b.AddComma()
		b.pieces = append(b.pieces, fields)
	}
}

// AddStream adds a stream as text under key, unless the stream is empty. If that text is not exact,
// AddStream also adds the exact bytes under key + "_base64".
func (b *Builder) AddStream(key string, stream []byte) {
	if len(stream) == 0 {
		return
	}
	isText := utf8.Valid(stream) && bytes.IndexByte(stream, 0) < 0

	// json.Marshal makes room for exactly the text that MarshalJSON returns. If it then has to escape
	// characters for HTML, as it would in most binary data, it needs twice the memory.
	escapeHTML := !isText && len(stream) > pieceSize

	b.AddComma()
	b.Add(`"` + key + `":"`)
	for rest := stream; len(rest) > 0; {
		piece := rest
		if len(piece) > pieceSize {
			piece = utf8cut.TrimEnd(piece[:pieceSize])
		}
		rest = rest[len(piece):]

		quoted, _ := encode(Text(piece), escapeHTML) // encoding a Text cannot fail
		b.pieces = append(b.pieces, quoted[1:len(quoted)-1])
	}

	if !isText {
		b.Add(`","` + key + `_base64":"`)
		b.pieces = append(b.pieces, base64.StdEncoding.AppendEncode(nil, stream))
	}
	b.Add(`"`)
}

// A Text is encoded as a string, without the copy that a conversion to a string would make.
type Text []byte

// MarshalText returns t itself.
func (t Text) MarshalText() ([]byte, error) { return t, nil }

// UnmarshalText sets t to a copy of text.
func (t *Text) UnmarshalText(text []byte) error {
	*t = append(Text(nil), text...)
	return nil
}

// Marshal is like json.Marshal, but replaces NULs. It does not escape the characters that are
// special in HTML, because the encoder that calls MarshalJSON does so, if it is configured to.
func Marshal(value any) ([]byte, error) {
	return encode(value, false)
}

func encode(value any, escapeHTML bool) ([]byte, error) {
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(escapeHTML)
	if err := encoder.Encode(value); err != nil {
		return nil, err
	}

	text := bytes.TrimSuffix(out.Bytes(), []byte("\n"))
	replaceNULs(text)
	return text, nil
}

// replaceNULs replaces each escaped NUL in JSON text with U+FFFD, which package json also uses for
// invalid UTF-8.
func replaceNULs(text []byte) {
	for {
		i := bytes.IndexByte(text, '\\')
		if i < 0 {
			return
		}
		if bytes.HasPrefix(text[i:], []byte(`\u0000`)) {
			copy(text[i:], `\ufffd`)
		}
		text = text[i+2:] // the escaped character may itself be a backslash
	}
}
