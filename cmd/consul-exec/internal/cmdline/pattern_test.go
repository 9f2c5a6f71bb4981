package cmdline

import (
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

func TestPatternsThatSelectTooMuchAreRefused(t *testing.T) {
	advice := map[string]string{ // by pattern
		"db*":               "'^db'; if not, write '(db*)'",
		"web-*":             "'^web-'; if not",
		"^web-*$":           "'^web-'; if not",
		"*.example":         `'\.example$'`,
		"*db*":              "'db'",
		"web-*.example.com": `'^web-.*\.example\.com$'; if not`,
		"*":                 "'.'",
		"db-[12]*":          "'^db-[12]'; if not",
		"a*|';id":           `'^a|'\'';id'; if not, write '(a*|'\'';id)'`,
		"db-1?":             "'^db-1.$'; if not",
		"db-*|web-1":        "'^db-|web-1'; if not",
		"web-[1-20]":        "-nodes",
		"^web-[01-05]$":     "-nodes",
		"web-[8-12]":        "-nodes",
		"web-[1,10]":        "-nodes",
		"r[1-2][1-20]":      "-nodes",
		"^":                 "matches every name",
		"web|":              "matches every name",
		"(b*)":              "matches every name",
	}
	for pattern, want := range advice {
		for _, flag := range []string{"-node", "-service", "-tag"} {
			arg := flag + "=" + pattern
			got := refusal(arg, "x")
			fixture.CheckContains(t, "the error for "+arg, got, want)
			fixture.CheckOmits(t, "the error for "+arg, got, "(*") // which is no regular expression
		}
	}
}

func TestDeliberatePatternsAreAccepted(t *testing.T) {
	patterns := []string{
		"db.*?", "(db*)", "db.*", ".*", "^.*$", "^$", ".", "web-[0-9]*$", "^(web|db)-[12]$",
		"prod-?web", "a.example.com", "web-[1-3]", "web-[135]", "web-[1-35-7]", `web-\[1-20\]`,
		"(", // the library reports syntax errors
	}
	for _, pattern := range patterns {
		if err := checkPattern(pattern, ""); err != nil {
			t.Errorf("checkPattern(%q) = %v, want nil", pattern, err)
		}
	}
}

func TestAdviceForARangeHasNoAnchors(t *testing.T) {
	got := refusal("-node=^web-[1-20]$", "x")
	fixture.CheckContains(t, "the error", got, "write -nodes='web-[1-20]'")
}
