package nodes

import "testing"

func TestSuccessNeedsAVerdict(t *testing.T) {
	tests := []struct {
		name    string
		verdict Verdict
		want    State
	}{
		{name: "the zero verdict", want: StateUnverified},
		{name: "Healthy", verdict: Verdict{Kind: Healthy}, want: StateSucceeded},
		{name: "Unhealthy", verdict: Verdict{Kind: Unhealthy, Check: &Check{}}, want: StateFailed},
		{name: "Exempt", verdict: Verdict{Kind: Exempt}, want: StateSucceeded},
	}
	for _, test := range tests {
		n := Node{Phase: Exited, Verdict: test.verdict}
		wantEqual(t, "the state with "+test.name, n.State(), test.want)
	}
}
