package app

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/exectest"
)

// The terminal of these tests can't erase. For one that can, see package main.

// prompts is a command that leaves its line unfinished for a while.
func prompts(_ context.Context, job *exectest.Job) int {
	io.WriteString(job.Output, "sure? \xe2\x82")
	time.Sleep(2 * time.Second)
	return 0
}

func TestUnfinishedLineIsShownOnlyAsTextOnATerminal(t *testing.T) {
	const (
		whole   = `    asks: sure? \xe2\x82` + "\n"
		summary = "1 ok, in … s\n"
	)
	calls := []call{
		{
			name:   "text",
			flags:  "-node=asks -id=x",
			stdout: "    asks: sure?  [unfinished]\n" + whole + summary,
			stderr: anyText,
		},
		{
			name:   "whole lines",
			flags:  "-node=asks -lines",
			stdout: strings.TrimLeft(whole, " "),
			stderr: anyText + summary,
		},
		{
			name:   "group",
			flags:  "-node=asks -format=group",
			stdout: "==> asks (1)\n…\n" + summary,
			stderr: anyText,
		},
		{name: "withheld", flags: "-node=asks -id=x -only-new -output-dir=" + t.TempDir(), stderr: anyText},
	}
	withFleet(t, func(t *testing.T, p program) { p.onTerminal().check(t, calls...) },
		exectest.Node("asks", exectest.Run(prompts)))
}

func TestUnfinishedLineDoesNotFloodATerminal(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		p.onTerminal().check(t, call{
			name:  "25 seconds of dots",
			flags: "-node=dots",
			stdout: strings.Repeat("    dots: … [unfinished]\n", 3) +
				"    dots: " + strings.Repeat(".", 25) + "\n…\n",
			stderr: "running on 1 node: dots\n", // and no hint, because output arrives
		})
	}, sleepingNode("dots", 25, "."))
}
