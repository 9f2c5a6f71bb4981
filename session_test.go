package consulexec

import "testing"

func TestNewRejectsInvalidToken(t *testing.T) {
	checkInvalidOptions(t, []invalidOption{
		{name: "empty token", option: WithToken(""), want: `WithToken(""): is empty`},
		{name: "newline in the token", option: WithToken("sesame\n"), want: "WithToken: has a character"},
		{name: "token is not ASCII", option: WithToken("sesäme"), want: "WithToken: has a character"},
	})
}
