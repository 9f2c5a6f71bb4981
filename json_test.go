package consulexec

import (
	"bytes"
	"encoding"
	"encoding/gob"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"
)

// TestWords writes states and types as words, and reads them back.
func TestWords(t *testing.T) {
	for state, want := range map[State]string{
		StateNoResponse: "no_response", StateRunning: "running", StateExited: "exited", StateLost: "lost", StateSkipped: "skipped", StateKilled: "killed",
	} {
		var back State = -1
		if text, err := json.Marshal(state); err != nil || string(text) != `"`+want+`"` || json.Unmarshal(text, &back) != nil || back != state {
			t.Errorf("%v becomes %s and then %v, error %v", state, text, back, err)
		}
	}
	for event, want := range map[EventType]string{
		EventTargets: "targets", EventSubmit: "submit", EventAck: "ack", EventOutput: "output", EventHeartbeat: "heartbeat", EventExit: "exit", EventLost: "lost",
	} {
		var back EventType
		if text, err := json.Marshal(event); err != nil || string(text) != `"`+want+`"` || json.Unmarshal(text, &back) != nil || back != event || event.String() != want {
			t.Errorf("%v becomes %s and then %v, error %v", event, text, back, err)
		}
	}
	for _, value := range []encoding.TextMarshaler{StateKilled + 1, State(0), EventType(0), eventDone} {
		if text, err := value.MarshalText(); err == nil {
			t.Errorf("%v becomes %s", value, text)
		}
	}
	for _, text := range []string{"", "no response", "Exited", "2", "State(2)"} {
		var state State
		var event EventType
		if state.UnmarshalText([]byte(text)) == nil || event.UnmarshalText([]byte(text)) == nil {
			t.Errorf("%q is read as %v or %v", text, state, event)
		}
	}
}

// TestJSON encodes results and events, with all fields and with none.
func TestJSON(t *testing.T) {
	at := time.Date(2030, 1, 2, 3, 4, 5, 6e8, time.FixedZone("", 3600))
	for _, test := range []struct {
		value any
		want  string
	}{
		{Event{}, `{}`},
		{Event{Type: EventSubmit, Time: at}, `{"type":"submit","time":"2030-01-02T02:04:05.6Z"}`},
		{Event{Type: EventOutput, Node: "a", Output: []byte("<ä>\n")}, `{"type":"output","node":"a","output":"<ä>\n"}`},
		{Event{Type: EventOutput, Node: "a", Output: []byte("\xff")}, `{"type":"output","node":"a","output_base64":"/w=="}`},
		{Event{Type: EventExit, Node: "a"}, `{"type":"exit","node":"a","exit_code":0}`},
		{Event{Type: EventExit, Node: "a", Stderr: []byte("no\n")}, `{"type":"exit","node":"a","exit_code":0,"stderr":"no\n"}`},
		{&Event{Type: EventLost, Node: "a", State: StateNoResponse, Err: errors.New("why")}, `{"type":"lost","node":"a","state":"no_response","error":"why"}`},
		{NodeResult{Node: "a", State: StateNoResponse, ExitCode: -1}, `{"node":"a","state":"no_response","output_bytes":0}`},
		{NodeResult{Node: "a", State: StateExited, Output: []byte("é"), OutputBytes: 2, Stderr: []byte("\xff"), Acked: at, Exited: at},
			`{"node":"a","state":"exited","output_bytes":2,"acknowledged":"2030-01-02T02:04:05.6Z","exited":"2030-01-02T02:04:05.6Z","exit_code":0,"output":"é","stderr_base64":"/w=="}`},
		{&NodeResult{Node: "a", State: StateExited, ExitCode: 124, TimedOut: true, Output: []byte("\xff"), OutputBytes: 1, Truncated: true, Err: errors.New("why")},
			`{"node":"a","state":"exited","timed_out":true,"output_bytes":1,"truncated":true,"exit_code":124,"output_base64":"/w==","error":"why"}`},
		{NodeResult{Node: "unknown", ExitCode: -1}, `{"node":"unknown","output_bytes":0}`},
		{Result{}, `{"submitted":false,"done":false,"nodes":[]}`},
		{(*Result)(nil), `null`},
		{&Result{ID: "i", Datacenter: "d", Submitted: true, Done: true, Started: at, Ended: at, Nodes: []NodeResult{{Node: "a", State: StateSkipped}}, err: errors.New("why")},
			`{"error":"why","id":"i","datacenter":"d","submitted":true,"done":true,"started":"2030-01-02T02:04:05.6Z","ended":"2030-01-02T02:04:05.6Z","nodes":[{"node":"a","state":"skipped","output_bytes":0}]}`},
	} {
		var got bytes.Buffer
		encoder := json.NewEncoder(&got)
		encoder.SetEscapeHTML(false)
		if err := encoder.Encode(test.value); err != nil || got.String() != test.want+"\n" {
			t.Errorf("error %v\ngot  %swant %s", err, &got, test.want)
		}
	}
	if text := fmt.Sprint(StateNoResponse); strings.Contains(text, "_") {
		t.Errorf("String returns %s", text)
	}
}

// TestFromJSON has what a program gets go through JSON. Nothing is lost.
func TestFromJSON(t *testing.T) {
	at := time.Date(2030, 1, 2, 3, 4, 5, 6e8, time.UTC)
	why := errors.New("why")
	for _, value := range []any{
		&Result{},
		&Result{ID: "i", Datacenter: "d", Submitted: true, Done: true, Replayed: true, Started: at, Ended: at, Nodes: []NodeResult{
			{Node: "a", State: StateExited, ExitCode: 3, TimedOut: true, Output: []byte("ä\x00"), OutputBytes: 9, Truncated: true, Stderr: []byte("\xff"), Acked: at, Exited: at, Err: why, sum: "1"},
			{Node: "b", State: StateExited, ExitCode: -1, Output: []byte("\xff")},
			{Node: "c", State: StateLost, ExitCode: -1},
			{Node: "d", ExitCode: 7},
		}},
		&Event{Type: EventTargets, Nodes: []string{"b", "a"}, Time: at},
		&Event{Type: EventOutput, Node: "a", Output: []byte("\xff")},
		&Event{Type: EventExit, Node: "a", State: StateExited, ExitCode: -1, Stderr: []byte("no"), Err: why},
	} {
		text, err := json.Marshal(value)
		back := reflect.New(reflect.TypeOf(value).Elem())
		if err == nil {
			err = json.Unmarshal(text, back.Interface())
		}
		if got, want := fmt.Sprintf("%+v", back.Elem()), fmt.Sprintf("%+v", reflect.ValueOf(value).Elem()); err != nil || unjudged.ReplaceAllString(got, "") != unjudged.ReplaceAllString(want, "") {
			t.Errorf("error %v\ngot  %s\nwant %s", err, got, want)
		}
	}
}

// unjudged matches what says of a Result whether Err has to look at the nodes.
var unjudged = regexp.MustCompile(`ran:.*`)

// TestErrorFromJSON looks for all errors that programs tell apart, after each went through JSON.
func TestErrorFromJSON(t *testing.T) {
	api, err := os.ReadFile("api.txt")
	if n := len(regexp.MustCompile(`(?m)^(?:\t|var )Err\w+$`).FindAll(api, -1)); err != nil || n+2 != len(sentinels) {
		t.Errorf("%d public errors, %d are in JSON with those of a context", n, len(sentinels))
	}
	for name, variable := range sentinels {
		text, err := json.Marshal(Result{err: newRunError([]string{"bytes such as \xff", "why"}, variable)})
		var back Result
		if err == nil {
			err = json.Unmarshal(bytes.Replace(text, []byte(`error_is":[`), []byte(`error_is":["of another version",`), 1), &back)
		}
		if err != nil || back.Err().Error() != "consulexec: bytes such as \ufffd; why" {
			t.Errorf("error %v, that of the run is %v", err, back.Err())
		}
		for other, variable := range sentinels {
			if errors.Is(back.Err(), variable) != (other == name) {
				t.Errorf("%s is taken for %s", name, other)
			}
		}
	}
}

// TestGob has a run that fails without a node. It does not come back as a success.
func TestGob(t *testing.T) {
	var queue bytes.Buffer
	var back Result
	err := errors.Join(gob.NewEncoder(&queue).Encode(Result{err: ErrNoTargets}), gob.NewDecoder(&queue).Decode(&back))
	if err != nil || !errors.Is(back.Err(), ErrNoTargets) {
		t.Errorf("error %v, that of the run is %v", err, back.Err())
	}
}

// TestNotFromJSON reads what is no Result, or that of a version that knows more.
func TestNotFromJSON(t *testing.T) {
	for text, want := range map[string]string{
		`{"message":"too busy"}`: "is not a Result",
		`null`:                   "is not a Result",
		`{"nodes":[{"node":"a","state":"frozen"}]}`: `"frozen" is not a valid State`,
		`{"nodes":[{"node":"a","output":["up"]}]}`:  "cannot unmarshal",
	} {
		var result Result
		if err := json.Unmarshal([]byte(text), &result); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want %s", text, err, want)
		}
	}
}
