package consulexec

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"unicode/utf8"

	"github.com/consulexec/consulexec/internal/utf8cut"
)

// jsonPieceSize is how much output a jsonBuilder encodes at a time.
const jsonPieceSize = 64 << 10

// A jsonBuilder collects JSON text in pieces, and joins them once. The text may be hundreds of
// megabytes long, and package json would copy it each time its buffer grows.
type jsonBuilder struct {
	pieces [][]byte // none is empty
	err    error
}

// bytes returns the text, or an error if a value could not be encoded.
func (b *jsonBuilder) bytes() ([]byte, error) {
	if b.err != nil {
		return nil, b.err
	}
	return bytes.Join(b.pieces, nil), nil
}

// add adds text as it is.
func (b *jsonBuilder) add(text string) {
	b.pieces = append(b.pieces, []byte(text))
}

// addComma adds a comma, unless an object or an array has just begun.
func (b *jsonBuilder) addComma() {
	last := b.pieces[len(b.pieces)-1]
	if end := last[len(last)-1]; end != '{' && end != '[' {
		b.add(",")
	}
}

// addFields adds the fields of a struct, without the braces around them.
func (b *jsonBuilder) addFields(object any) {
	text, err := encodeJSON(object, false)
	if err != nil {
		b.err = err
		return
	}

	if fields := text[1 : len(text)-1]; len(fields) > 0 {
		b.addComma()
		b.pieces = append(b.pieces, fields)
	}
}

// addStream adds the fields of [commandJSON] for a stream, unless the stream is empty.
func (b *jsonBuilder) addStream(key string, stream []byte) {
	if len(stream) == 0 {
		return
	}
	isText := utf8.Valid(stream) && bytes.IndexByte(stream, 0) < 0

	// json.Marshal makes room for exactly the text that MarshalJSON returns. If it then has to escape
	// characters for HTML, as it would in most binary data, it needs twice the memory.
	escapeHTML := !isText && len(stream) > jsonPieceSize

	b.addComma()
	b.add(`"` + key + `":"`)
	for rest := stream; len(rest) > 0; {
		piece := rest
		if len(piece) > jsonPieceSize {
			piece = utf8cut.TrimEnd(piece[:jsonPieceSize])
		}
		rest = rest[len(piece):]

		quoted, _ := encodeJSON(textJSON(piece), escapeHTML) // encoding a textJSON cannot fail
		b.pieces = append(b.pieces, quoted[1:len(quoted)-1])
	}

	if !isText {
		b.add(`","` + key + `_base64":"`)
		b.pieces = append(b.pieces, base64.StdEncoding.AppendEncode(nil, stream))
	}
	b.add(`"`)
}

// encodeJSON is like json.Marshal, but replaces NULs. It need not escape the characters that are
// special in HTML, because the encoder that calls MarshalJSON does so, if it is configured to.
func encodeJSON(value any, escapeHTML bool) ([]byte, error) {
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
