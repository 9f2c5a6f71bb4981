package consulexec

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/lines"
)

const maxLine = lines.MaxLen

// full is as much of a line as there may be.
var full = strings.Repeat("x", maxLine)

// testListener returns the listener of callbacks that say what they are called
// with.
func testListener(t testing.TB, say func(format string, args ...any)) listener {
	return testConfig(t,
		OnOutput(func(node string, output []byte) { say("output %s %q", node, output) }),
		OnLine(func(node, line string) { say("line %s %q", node, line) }),
		OnExit(func(node string, code int) { say("exit %s %d", node, code) }),
		OnLost(func(node string, err error) { say("lost %s %v", node, err) }),
		OnError(func(err error) { say("error %v", err) }),
		OnDone(func() { say("done") }),
	).handlers.listener()
}

// TestLineCallbacks looks at what is called when.
func TestLineCallbacks(t *testing.T) {
	var got []string
	listen := testListener(t, func(format string, args ...any) { got = append(got, fmt.Sprintf(format, args...)) })
	listen(Event{Type: EventOutput, Node: "a", Output: []byte("1\n2\n3")})
	listen(Event{Type: EventOutput, Node: "b", Output: []byte("x")})
	listen(Event{Type: EventOutput, Node: "d", Output: []byte("?")})
	listen(Event{Type: EventOutput, Node: "c", Output: []byte("why")})
	listen(Event{Type: EventOutput, Node: "a", Output: []byte("\r")})
	listen(Event{Type: EventOutput, Node: "e", Output: []byte("\n")})
	listen(Event{Type: EventExit, Node: "a", ExitCode: 3})
	listen(Event{Type: EventLost, Node: "b", Err: errors.New("silent")})
	listen(Event{Type: EventExit, Node: "e", ExitCode: 0})
	listen(Event{Type: EventExit, Node: "f", ExitCode: 0})
	listen(Event{Type: eventError, Err: errors.New("no session")})
	want := []string{
		`output a "1\n2\n3"`, `line a "1"`, `line a "2"`,
		`output b "x"`,
		`output d "?"`,
		`output c "why"`,
		`output a "\r"`,
		`output e "\n"`, `line e ""`,
		`line a "3\r"`, `exit a 3`,
		`line b "x"`, `lost b silent`,
		`exit e 0`,
		`exit f 0`,
		`line c "why"`, `line d "?"`, `error no session`,
	}
	if !slices.Equal(got, want) {
		t.Errorf("called\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// TestCallbacksTwice gives callbacks twice, to two runs. Both are called, in their order, and each run
// has unfinished lines of its own.
func TestCallbacksTwice(t *testing.T) {
	got := ""
	var options []Option
	for _, who := range []string{"1", "2"} {
		called := func(what string) { got += what + who + " " }
		options = append(options,
			OnSubmit(func() { called("submit") }), OnAck(func(string) { called("ack") }), OnOutput(func(string, []byte) { called("output") }),
			OnLine(func(_, line string) { called(line) }), OnExit(func(string, int) { called("exit") }), OnLost(func(string, error) { called("lost") }),
			OnDone(func() { called("done") }), OnError(func(error) { called("error") }))
	}
	runs := []listener{testConfig(t, options...).handlers.listener(), testConfig(t, options...).handlers.listener()}
	for _, event := range []Event{{Type: EventSubmit}, {Type: EventAck}, {Type: EventOutput, Output: []byte("a")}, {Type: EventExit}, {Type: EventLost}, {Type: eventDone}, {Type: eventError}} {
		for _, listen := range runs {
			listen(event)
		}
	}
	const want = "submit1 submit2 submit1 submit2 ack1 ack2 ack1 ack2 output1 output2 output1 output2 a1 a2 exit1 exit2 a1 a2 exit1 exit2 lost1 lost2 lost1 lost2 done1 done2 done1 done2 error1 error2 error1 error2 "
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

// TestLineMemory has many nodes print no newline at all. When a node has ended,
// nothing of its line may be left.
func TestLineMemory(t *testing.T) {
	lines := 0
	listen := testListener(t, func(string, ...any) { lines++ })
	before := heap()
	const nodes = 200
	for i := range nodes {
		node := fmt.Sprint("node-", i)
		for range 3 * maxLine / 4096 {
			listen(Event{Type: EventOutput, Node: node, Output: []byte(full[:4096])})
		}
		if i%2 == 0 {
			listen(Event{Type: EventExit, Node: node, ExitCode: 0})
		} else {
			listen(Event{Type: EventLost, Node: node, Err: errors.New("silent")})
		}
	}
	if grown := heap() - before; grown > 50*maxLine {
		t.Errorf("%d bytes kept", grown)
	}
	if want := nodes * (3*maxLine/4096 + 3 + 1); lines != want {
		t.Errorf("%d calls, want %d", lines, want)
	}
	runtime.KeepAlive(listen)
}

func heap() int64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// TestNoLines shows that lines cost nothing if nobody wants them.
func TestNoLines(t *testing.T) {
	listen := testConfig(t).handlers.listener()
	output := []byte("x")
	if n := testing.AllocsPerRun(100, func() { listen(Event{Type: EventOutput, Node: "a", Output: output}) }); n > 0 {
		t.Errorf("%v allocations", n)
	}
}
