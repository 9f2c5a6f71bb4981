package cmdline

import (
	"math"
	"strings"
	"testing"
)

func TestViewsAreParsed(t *testing.T) {
	tests := map[string]Config{
		"-status=a -format=json":  {View: ViewStatus, ViewedID: "a"},
		"--follow a -prefix=ops":  {View: ViewFollow, ViewedID: "a"},
		"-output-of=a -nodes=web": {View: ViewOutput, ViewedID: "a"},
		"-list-runs":              {View: ViewRuns, MaxRuns: 20},
		"-list-runs=1":            {View: ViewRuns, MaxRuns: 1},
		"-list-runs=all":          {View: ViewRuns, MaxRuns: math.MaxInt},
	}
	for args, want := range tests {
		got, err := Parse(strings.Fields(args), nil)
		isSameView := got.View == want.View && got.ViewedID == want.ViewedID
		if err != nil || !isSameView || got.MaxRuns != want.MaxRuns {
			t.Errorf("%s: view %q, ID %q, %d runs, error %v; want %q, %q, %d", args,
				got.View, got.ViewedID, got.MaxRuns, err, want.View, want.ViewedID, want.MaxRuns)
		}
	}
}

func TestSlipsWithViewsAreRefused(t *testing.T) {
	checkRefusals(t, map[string]string{
		"-status=a x":              "-status takes no command",
		"-status=a -- x":           "-status takes no command",
		"-output-of=a -":           "-output-of takes no command",
		"-follow=a x":              "-follow takes no command…-live",
		"-list-runs x":             "-list-runs takes no command",
		"-status=a -follow=a":      "-follow does not go with -status",
		"-list-runs -output-of=a":  "-output-of does not go with -list-runs",
		"-status=a -status=b":      "-status is given twice",
		"-status=":                 "-status: is empty",
		"-follow":                  "needs an argument: -follow",
		"-status -verbose":         "-status is followed by the flag -verbose",
		"-id -status=a x":          "-id is followed by the flag -status",
		"-list-runs=0":             `"0" for flag -list-runs: want a number from 1 up, or all`,
		"-list-runs=false":         `"false" for flag -list-runs`,
		"-list-runs=":              `"" for flag -list-runs`,
		"-list-runs 5":             "write -list-runs=5",
		"-list-runs all":           "write -list-runs=all",
		"-status=a -format=group":  "-format=group does not go with -status",
		"-list-runs -format=raw":   "-format=raw does not go with -list-runs",
		"-status=a -nodes=web":     "-nodes does not go with -status",
		"-list-runs -demo":         "-demo does not go with -list-runs",
		"status deploy-57":         "write -status=ID…put --",
		"-verbose follow deploy-5": "write -follow=ID",
		"list-runs":                "write -list-runs;",
		"uptime -status=a":         "-status after the command",
		"uptime -follow a":         "-follow after the command",
		"uptime --output-of=a":     "-output-of after the command",
		"uptime --list-runs":       "-list-runs after the command",

		"-output-of=a -format=raw -nodes=a,b": "output of one node, and 2 are named",
	})
}
