package nodes

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestFinalOutcomeIsReplacedOnlyIfAnAbandonedCommandHasEnded(t *testing.T) {
	tests := []struct {
		earlier, later string
		want           bool
	}{
		{earlier: stateAbandoned, later: stateKilled, want: true},
		{earlier: stateAbandoned, later: stateUnreachable},
		{earlier: stateExited, later: stateKilled},
		{earlier: stateKilled, later: stateForgotten},
	}
	for _, test := range tests {
		got := Outcome{State: test.later}.Replaces(Outcome{State: test.earlier})
		wantEqual(t, test.later+" replaces "+test.earlier, got, test.want)
	}
}

func TestWritingANodeOffKeepsWhatIsKnownOfIt(t *testing.T) {
	now := time.Now()

	running := Outcome{AckedAt: now.Add(-time.Minute)}
	wantEqual(t, "AckedAt", running.WrittenOff(now).AckedAt, running.AckedAt)

	exited := Outcome{State: stateExited, ExitCode: 3}
	wantOutcome(t, exited.WrittenOff(now), exited)
}

func TestNodeOfARecordHasItsCompleteOutcome(t *testing.T) {
	for _, outcome := range []Outcome{
		{},
		{State: stateUnreachable},
		{State: stateExited, ExitCode: 124, TimedOut: true},
	} {
		n := outcome.Node("a")
		wantEqual(t, outcome.State+": TimedOut", n.TimedOut, outcome.TimedOut)
		wantEqual(t, outcome.State+": HasFinalOutcome", n.HasFinalOutcome(), outcome.IsFinal())
	}
}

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
