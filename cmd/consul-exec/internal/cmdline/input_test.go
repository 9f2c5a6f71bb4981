package cmdline

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

// stdinFlags returns every flag that reads a file, with every name of standard input.
func stdinFlags() []string {
	var flags []string
	for _, name := range []string{"-nodes-file", "-env-file", "-stdin-file"} {
		for _, path := range []string{"-", "/dev/stdin", "/dev//stdin", "/dev/fd/0", "/proc/self/fd/0"} {
			flags = append(flags, name+"="+path)
		}
	}
	return flags
}

func TestTwoReadersOfStandardInputAreRefusedBeforeItIsRead(t *testing.T) {
	const script = "secret[\n"

	readers := make(map[string]string) // by command line
	flags := append(stdinFlags(), "-token-file=/dev/stdin")
	for _, first := range flags {
		readers[first+" -"] = first + " and the script (-)"
		readers[first+" -- - a"] = first + " and the script (-)"
		for _, second := range flags {
			readers[first+" "+second+" x"] = first + " and " + second
		}
	}

	for line, want := range readers {
		for _, args := range []string{line, strings.ReplaceAll(line, "=", " ")} {
			stdin := strings.NewReader(script)
			_, err := Parse(strings.Fields(args), stdin)

			fixture.CheckMatches(t, args, fmt.Sprint(err), want+" both want standard input: …")
			if stdin.Len() != len(script) {
				t.Errorf("%s has read its input, want it unread", args)
			}
		}
	}
}

func TestOneReaderGetsStandardInput(t *testing.T) {
	for _, flag := range stdinFlags() {
		stdin := strings.NewReader("a=1\n")
		cfg, err := Parse([]string{flag, "-reason=-", "cat", "-"}, stdin)
		if err != nil || !cfg.HandlesInput || stdin.Len() > 0 {
			t.Errorf("%s: error %v, HandlesInput %v, %d bytes left; want the input read",
				flag, err, cfg.HandlesInput, stdin.Len())
		}
	}
}

func TestNodesFromStandardInputKeepTheirPlace(t *testing.T) {
	cfg, err := Parse(strings.Fields("-nodes=a -nodes-file=- -nodes=c x"), strings.NewReader("b"))
	if want := []string{"a", "b", "c"}; err != nil || !slices.Equal(cfg.Nodes, want) {
		t.Errorf("nodes %q, error %v; want %q", cfg.Nodes, err, want)
	}
}

func TestOnlyTextInUTF16IsDecoded(t *testing.T) {
	const withTail = "\ufeff#!/bin/sh\nexit\n\xff\xfe\x00\r\n"

	scripts := map[string]string{fixture.InUTF16("echo é\n"): "echo é\r\n", withTail: withTail}
	for input, want := range scripts {
		if cfg, err := Parse([]string{"-"}, strings.NewReader(input)); err != nil || cfg.Command != want {
			t.Errorf("the script %q is read as %q, %v; want %q", input, cfg.Command, err, want)
		}
	}

	path := fixture.TempFile(t, fixture.InUTF16("A=1\n"))
	cfg, err := Parse([]string{"-env-file=" + path, "-stdin-file=" + path, "x"}, nil)
	if err != nil || !slices.Equal(cfg.EnvNames, []string{"A"}) || *cfg.StdinBytes != 12 {
		t.Errorf("variables %q, error %v; want A, and the 12 bytes of the input unchanged", cfg.EnvNames, err)
	}
}

func TestOnlyTheNullDeviceMayBeAnEmptyFileOfVariables(t *testing.T) {
	cfg, err := Parse([]string{"-env=A=1", "-env-file=" + os.DevNull, "x"}, nil)
	if err != nil || !slices.Equal(cfg.EnvNames, []string{"A"}) {
		t.Errorf("variables %q, error %v; want only A", cfg.EnvNames, err)
	}

	for _, name := range []string{"-", fixture.TempFile(t, "")} {
		_, err := Parse([]string{"-env-file=" + name, "x"}, strings.NewReader(""))
		fixture.CheckMatches(t, name, fmt.Sprint(err), "…is empty…"+os.DevNull)
	}
}
