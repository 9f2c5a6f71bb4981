package nodes

import (
	"strings"
	"testing"
)

func TestParseOutcomeAcceptsOnlyValidOutcomes(t *testing.T) {
	almostFull := strings.Repeat("x", maxReasonLength-1)

	tests := []struct {
		name string
		text string
		want Outcome
	}{
		{name: "empty", text: ""},
		{name: "not JSON", text: "{"},
		{name: "unknown state", text: `{"State":"running"}`},
		{
			name: "exited",
			text: `{"State":"exited","ExitCode":7}`,
			want: Outcome{State: stateExited, ExitCode: 7},
		},
		{name: "unreachable", text: `{"State":"unreachable"}`, want: Outcome{State: stateUnreachable}},
		{
			name: "a long reason is cut between characters",
			text: `{"State":"killed","Reason":"` + almostFull + `éé"}`,
			want: Outcome{State: stateKilled, Reason: almostFull},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			wantEqual(t, "outcome", ParseOutcome([]byte(test.text)), test.want)
		})
	}
}

func TestOutcomeSurvivesMarshaling(t *testing.T) {
	outcome := Outcome{State: stateKilled, Reason: "x"}
	wantEqual(t, "parsed outcome", ParseOutcome(outcome.Marshal()), outcome)

	if text := (Outcome{}).Marshal(); text != nil {
		t.Errorf("the zero value marshals to %q, want nil", text)
	}
}
