package format

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"unicode/utf8"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// jsonPieceSize is how much output a jsonWriter encodes at a time, and how much JSON it buffers.
const jsonPieceSize = 64 << 10

// A jsonWriter prints events and nodes as the library encodes them, except that the output comes
// last. Encoding a whole object at once would take several times as much memory as its output, so a
// jsonWriter encodes the output in pieces, and reuses its buffers.
type jsonWriter struct {
	screen *screen.Screen
	out    *bufio.Writer // never fails, because the screen handles write errors

	encoder *json.Encoder // writes to encoded
	encoded bytes.Buffer
	piece   jsonText
}

// A jsonText is encoded as a JSON string, without the copy that a conversion to a string would make.
type jsonText []byte

func (t jsonText) MarshalText() ([]byte, error) { return t, nil }

func newJSONWriter(s *screen.Screen) *jsonWriter {
	w := &jsonWriter{screen: s, out: bufio.NewWriterSize(s, jsonPieceSize)}
	w.encoder = json.NewEncoder(&w.encoded)
	w.encoder.SetEscapeHTML(false)
	return w
}

// writeSyntax writes text that needs no escaping.
func (w *jsonWriter) writeSyntax(text string) {
	w.out.WriteString(text)
}

// endLine writes a newline, and prints everything that is buffered.
func (w *jsonWriter) endLine() {
	w.out.WriteByte('\n')
	w.out.Flush()
}

func (w *jsonWriter) writeEvent(event consulexec.Event) {
	output := event.Output
	event.Output = nil
	w.writeObject(event, output)
}

func (w *jsonWriter) writeNode(node consulexec.NodeResult) {
	output := node.Output
	node.Output = nil
	w.writeObject(node, output)
}

// writeObject writes the fields of object, of which there must be at least one, followed by the
// fields for output. It panics if the object can't be encoded.
func (w *jsonWriter) writeObject(object json.Marshaler, output []byte) {
	encoded, err := object.MarshalJSON()
	if err != nil {
		panic(err)
	}
	w.writeEncoded(bytes.TrimSuffix(encoded, []byte("}")))

	if len(output) > 0 {
		w.writeSyntax(`,"output":"`)
		w.writeAsText(output)
		w.writeSyntax(`"`)
	}
	if isTextExact := utf8.Valid(output) && bytes.IndexByte(output, 0) < 0; !isTextExact {
		w.writeSyntax(`,"output_base64":"`)
		w.writeAsBase64(output)
		w.writeSyntax(`"`)
	}
	w.writeSyntax("}")
}

// writeAsText writes output as the content of a JSON string. Each NUL and each byte of invalid UTF-8
// becomes U+FFFD.
func (w *jsonWriter) writeAsText(output []byte) {
	for len(output) > 0 {
		n := len(output)
		if n > jsonPieceSize {
			n = jsonPieceSize - partialRuneLength(output[:jsonPieceSize])
		}
		w.piece = appendWithoutNULs(w.piece[:0], output[:n])
		output = output[n:]

		w.encoded.Reset()
		_ = w.encoder.Encode(&w.piece) // encoding a jsonText cannot fail
		quoted := w.encoded.Bytes()
		w.writeEncoded(quoted[len(`"`) : len(quoted)-len("\"\n")])
	}
}

// appendWithoutNULs appends text to dst, with U+FFFD in place of each NUL.
func appendWithoutNULs(dst, text []byte) []byte {
	for {
		before, after, hasNUL := bytes.Cut(text, []byte{0})
		dst = append(dst, before...)
		if !hasNUL {
			return dst
		}
		dst = utf8.AppendRune(dst, utf8.RuneError)
		text = after
	}
}

func (w *jsonWriter) writeAsBase64(output []byte) {
	encoder := base64.NewEncoder(base64.StdEncoding, w.out)
	encoder.Write(output)
	encoder.Close()
}

// writeEncoded writes JSON that may contain text from the nodes, and that splits no character.
func (w *jsonWriter) writeEncoded(encoded []byte) {
	if w.screen.StdoutIsTerminal {
		w.out.WriteString(screen.Escape(string(encoded)))
		return
	}
	w.out.Write(encoded)
}
