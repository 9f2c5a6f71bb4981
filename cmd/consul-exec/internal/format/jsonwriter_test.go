package format

import (
	"encoding/json"
	"errors"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// checkSameJSON reports an error unless the JSON that write prints means the same as the library's
// encoding of object.
func checkSameJSON(t *testing.T, object any, write func(*jsonWriter)) {
	t.Helper()

	library, err := json.Marshal(object)
	if err != nil {
		t.Fatal(err)
	}
	var want any
	if err := json.Unmarshal(library, &want); err != nil {
		t.Fatal(err)
	}

	for _, isTerminal := range []bool{false, true} {
		var printed strings.Builder
		w := newJSONWriter(&screen.Screen{Stdout: &printed, StdoutIsTerminal: isTerminal})
		write(w)
		w.endLine()

		var got any
		if err := json.Unmarshal([]byte(printed.String()), &got); err != nil ||
			!reflect.DeepEqual(got, want) {
			t.Errorf("printed %.200q (%v), want the same as %.200q", printed.String(), err, library)
		}
		if line := strings.TrimSuffix(printed.String(), "\n"); isTerminal && screen.Escape(line) != line {
			t.Errorf("printed %.200q on a terminal, want no control characters", line)
		}
	}
}

func TestJSONWriterAgreesWithTheLibrary(t *testing.T) {
	random := make([]byte, 2*jsonPieceSize+1)
	rand.NewChaCha8([32]byte{}).Read(random)
	outputs := []string{"", string(random)}

	// Each text lies across the end of a piece, at each of its bytes.
	texts := []string{
		"😀", "\x00\x00", "\xe2\x82x", "\xf0\x9f\x98", "\x80\x80", `\u0000`, "\"<\u2028", "\u009b",
	}
	for _, text := range texts {
		outputs = append(outputs, text)
		for i := range len(text) {
			outputs = append(outputs, strings.Repeat("x", jsonPieceSize-i)+text)
		}
	}

	for _, output := range outputs {
		node := consulexec.NodeResult{
			Node:   "a\u202e",
			Output: []byte(output),
			Stderr: []byte("caf\xe9\x00"),
			Err:    errors.New("no\x00"),
		}
		checkSameJSON(t, node, func(w *jsonWriter) { w.writeNode(node) })

		event := consulexec.Event{Type: consulexec.EventOutput, Node: "a", Output: []byte(output)}
		checkSameJSON(t, event, func(w *jsonWriter) { w.writeEvent(event) })
	}
}
