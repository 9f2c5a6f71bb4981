package nodes

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
)

func TestSanitizedKeepsOnlyValidOutcomes(t *testing.T) {
	almostFull := strings.Repeat("x", maxDetailLength-1)

	tests := []struct {
		name string
		text string
		want Outcome
	}{
		{name: "empty", text: "{}"},
		{name: "unknown state", text: `{"State":"running"}`},
		{
			name: "exited",
			text: `{"State":"exited","ExitCode":7}`,
			want: Outcome{State: stateExited, ExitCode: 7},
		},
		{name: "unreachable", text: `{"State":"unreachable"}`, want: Outcome{State: stateUnreachable}},
		{
			name: "a long detail is cut between characters",
			text: `{"State":"killed","Reasons":[{"Code":"silent","Detail":"` + almostFull + `éé"}]}`,
			want: Outcome{State: stateKilled, Reasons: Reasons{{Code: Silent, Detail: almostFull}}},
		},
		{
			name: "an unknown code is kept, and cut",
			text: `{"State":"killed","Reasons":[{"Code":"` + almostFull + `"}]}`,
			want: Outcome{State: stateKilled, Reasons: Because(Code(almostFull[:maxCodeLength]))},
		},
		{
			name: "too many reasons",
			text: `{"State":"killed","Reasons":[` + strings.Repeat(`{"Code":"silent"},`, 99) + `{}]}`,
			want: Outcome{State: stateKilled, Reasons: slices.Repeat(Because(Silent), maxReasons)},
		},
		{
			name: "an empty list is no reason",
			text: `{"State":"exited","Reasons":[]}`,
			want: Outcome{State: stateExited},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			var outcome Outcome
			if err := json.Unmarshal([]byte(test.text), &outcome); err != nil {
				t.Fatal(err)
			}
			wantOutcome(t, outcome.Sanitized(), test.want)
		})
	}
}
