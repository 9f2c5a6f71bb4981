package keys

import (
	"path"
	"strings"
	"testing"
)

var testLayout = Layout{Prefix: "team/_rexec", Session: testSession}

func TestLayoutSpellsKeys(t *testing.T) {
	l := testLayout

	tests := []struct {
		name string
		got  string
		want string
	}{
		{name: "folder", got: l.Folder(), want: "team/_rexec/session/"},
		{name: "probe", got: l.Probe(), want: "team/_rexec/session/0/session/job"},

		{name: "first event prefix", got: l.EventPrefix(""), want: "team/_rexec"},
		{name: "first job", got: l.Job(""), want: "team/_rexec/session/job"},
		{name: "first ack", got: l.Ack("", "web-1"), want: "team/_rexec/session/web-1/ack"},

		{name: "later event prefix", got: l.EventPrefix("2"), want: "team/_rexec/session/2"},
		{name: "later job", got: l.Job("2"), want: "team/_rexec/session/2/session/job"},
		{name: "later ack", got: l.Ack("2", "web-1"), want: "team/_rexec/session/2/session/web-1/ack"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if test.got != test.want {
				t.Errorf("got %q, want %q", test.got, test.want)
			}
		})
	}
}

// A fence only works if it locks exactly the key that the agent would write.
func TestAckIsKeyThatAgentWritesAndParseReads(t *testing.T) {
	for _, dispatch := range []string{"", "2", "a00"} {
		for _, node := range []string{"web-1", "rack/web-1", "rack//web-1/", "job", "2"} {
			ack := testLayout.Ack(dispatch, node)

			agentsKey := path.Join(testLayout.EventPrefix(dispatch), testSession, node, "ack")
			if ack != agentsKey {
				t.Errorf("Ack(%q, %q) = %q, want %q", dispatch, node, ack, agentsKey)
			}

			got := Parse(strings.TrimPrefix(ack, testLayout.Folder()), testSession)
			want := Key{Dispatch: dispatch, Node: NodeName(node), Kind: Ack}
			if got != want {
				t.Errorf("Parse of %q = %+v, want %+v", ack, got, want)
			}
		}
	}
}

func TestDispatchNameIsDecimalAndThenBase36(t *testing.T) {
	tests := []struct {
		name string
		n    int
		want string
	}{
		{name: "first", n: 1, want: ""},
		{name: "second", n: 2, want: "2"},
		{name: "last decimal", n: 999, want: "999"},
		{name: "first in base 36", n: 1000, want: "a00"},
		{name: "last with three characters", n: 34_695, want: "zzz"},
		{name: "first with four characters", n: 34_696, want: "1000"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := DispatchName(test.n); got != test.want {
				t.Errorf("DispatchName(%d) = %q, want %q", test.n, got, test.want)
			}
		})
	}
}

func TestDispatchesHaveShortNamesAndKeysOfTheirOwn(t *testing.T) {
	const numShortNames = 34_695 // as LongestDispatch promises

	isUsed := map[string]bool{testLayout.Probe(): true}
	for n := 1; n <= 2*numShortNames; n++ {
		name := DispatchName(n)
		if n <= numShortNames && len(name) > len(LongestDispatch) {
			t.Fatalf("DispatchName(%d) = %q, want at most %d bytes", n, name, len(LongestDispatch))
		}

		job := testLayout.Job(name)
		if isUsed[job] {
			t.Fatalf("dispatch %d has the key %q of the probe or an earlier job, want a new one", n, job)
		}
		isUsed[job] = true
	}
}

func TestNodeNameIsSpelledAsInAnAgentsKeys(t *testing.T) {
	tests := []struct {
		name string
		node string
		want string
	}{
		{name: "plain", node: "Web-1.example", want: "Web-1.example"},
		{name: "slash", node: "rack/web-1", want: "rack/web-1"},
		{name: "double slash", node: "rack//web-1", want: "rack/web-1"},
		{name: "slashes at the ends", node: "/web-1/", want: "web-1"},
		{name: "parent inside the name", node: "rack/../web-1", want: "web-1"},
		{name: "leading dots", node: "..web", want: "..web"},

		// The keys of these nodes have no folder of their own in that of the dispatch.
		{name: "empty", node: ""},
		{name: "the folder itself", node: "."},
		{name: "the parent", node: ".."},
		{name: "a sibling", node: "../web-1"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := NodeName(test.node); got != test.want {
				t.Errorf("NodeName(%q) = %q, want %q", test.node, got, test.want)
			}
		})
	}
}
