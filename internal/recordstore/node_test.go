package recordstore

import (
	"strconv"
	"testing"

	"github.com/consulexec/consulexec/internal/nodes"
)

func TestParseNodeRefusesANameThatNoAgentHas(t *testing.T) {
	for _, key := range []string{"", "616", "61zz", "ff"} {
		node, isValid := parseNode(key, []byte("{}"))
		if isValid || node.Name != "" {
			t.Errorf("parseNode(%q) = %+v, %v, want no node", key, node, isValid)
		}
	}
}

func TestParseNodeKeepsTheAckWhateverTheValue(t *testing.T) {
	acked := Node{Name: "a"}
	tests := []struct {
		value     string
		want      Node
		wantValid bool
	}{
		{value: ``, want: acked},
		{value: `null`, want: acked},
		{value: `{"State":"exited","ExitCode":"3"}`, want: acked},
		{value: `{"State":"unknown","ExitCode":3}`, want: acked},
		{value: `{"Call":"../head"}`, want: acked, wantValid: true},
		{value: `{"Unverified":true}`, want: acked, wantValid: true},
		{value: `{"Session":"0123456789"}`, want: Node{Name: "a", session: "01234567"}, wantValid: true},
		{
			value:     `{"State":"exited","ExitCode":3,"Unverified":true}`,
			want:      Node{Name: "a", Outcome: failed},
			wantValid: true,
		},
	}
	for _, tt := range tests {
		node, isValid := parseNode("61", []byte(tt.value))

		checkEqual(t, tt.value, node, tt.want)
		checkEqual(t, tt.value+" is valid", isValid, tt.wantValid)
	}
}

func TestKeyOfFoldsTheSpellingsOfAName(t *testing.T) {
	for name, want := range map[string]NodeKey{"Web": "web", "a//B/": "a/b", "..": "..", "../A": "../a"} {
		checkEqual(t, name, KeyOf(name), want)
	}
}

func TestCallKnowsTheNodesOfAllItsSessions(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().leaveAcks("a")
		c.newCall().leaveAcks("b")
		call.leaveAcks("C")

		must(t, call.checkpoint(t.Context()))

		for key, want := range map[NodeKey]bool{"a": true, "b": false, "c": true} {
			checkEqual(t, "HasStarted "+string(key), call.view.HasStarted(call.Acked[key]), want)
		}
	})
}

func TestZeroVerdictClearsNothing(t *testing.T) {
	before := Note{Unverified: true, Unhealthy: &criticalCheck}

	note := before.after(nodes.Verdict{}, acceptedCall{Service: "web"})

	checkEqual(t, "the note", note, before)
}

func TestChecksAreBoundedWhenTheyAreSavedAndRead(t *testing.T) {
	long := nodes.Check{Output: longText}
	cut := long.Truncated()

	verdict := nodes.Verdict{Kind: nodes.Unhealthy, Check: &long}
	saved := Note{}.after(verdict, acceptedCall{Service: "web"})
	checkEqual(t, "the saved check", saved.Unhealthy, &cut)

	forged := Note{Unhealthy: &long}
	checkEqual(t, "FailedCheck", forged.FailedCheck(), &cut)
	checkEqual(t, "FailedCheck of a healthy node", Note{}.FailedCheck(), nil)
}

func TestForgedExpressionsAreBounded(t *testing.T) {
	r := NewView(Call{})
	for _, text := range []string{"(", longText} {
		checkEqual(t, "all instances count", r.instanceIDsOf(acceptedCall{InstanceIDs: text}) == nil, true)
	}
	for i := range 2 * maxExpressions {
		r.instanceIDsOf(acceptedCall{InstanceIDs: strconv.Itoa(i)})
	}
	checkEqual(t, "the number of compiled expressions", len(r.expressions), maxExpressions)
}
