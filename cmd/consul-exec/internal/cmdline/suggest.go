package cmdline

import (
	"flag"
	"fmt"
	"strings"
)

// foreignFlags maps flags that this program lacks to their equivalents here. It covers flags of
// clush, pdsh, pssh, ssh and Ansible, and other names that users are likely to guess.
var foreignFlags = map[string]string{
	"timeout": "-command-timeout", "t": "-command-timeout", "u": "-command-timeout",
	"json": "-format=json", "raw": "-format=raw", "diff": "-format=diff",
	"group": "-format=group", "b": "-format=group", "dshbak": "-format=group",
	"output": "-format or -output-dir", "o": "-format or -output-dir", "outdir": "-output-dir",
	"w": "-nodes", "H": "-nodes", "host": "-nodes", "hosts": "-nodes", "limit": "-nodes",
	"hostfile": "-nodes-file", "x": "-exclude", "pick": "-max-nodes",
	"f": "-concurrency", "p": "-concurrency", "fanout": "-concurrency",
	"forks": "-concurrency", "parallel": "-concurrency",
	"serial": "-batches", "canary": "-batches",
	"n": "-dry-run", "check": "-dry-run", "noop": "-dry-run",
	"v": "-verbose", "debug": "-verbose", "V": "-version",
	"C": "-dir", "chdir": "-dir", "cwd": "-dir", "workdir": "-dir",
	"e": "-env", "stdin": "-stdin-file", "input": "-stdin-file",
	"dc": "-datacenter", "addr": "-http-addr", "address": "-http-addr",
	"keep": "-id-ttl", "ttl": "-id-ttl", "stream": "-live",
	"watch": "-follow", "attach": "-follow", "logs": "-output-of", "history": "-list-runs",

	"healthy-service": "-service-name (which selects unhealthy instances too)",
}

// usage returns the named flag as a user would write it, with a placeholder if it needs a value, as
// in -nodes=NAMES.
func usage(name string) string {
	if placeholder := FlagNamed(name).Value; placeholder != "" {
		return "-" + name + "=" + placeholder
	}
	return "-" + name
}

// explainFlagError takes an error from package flag and, if possible, adds a suggestion of what the
// user meant.
func (p *parser) explainFlagError(err error) error {
	if name, lacksValue := strings.CutPrefix(err.Error(), "flag needs an argument: -"); lacksValue {
		return fmt.Errorf("%w; write %s", err, usage(name))
	}

	name, isUnknown := strings.CutPrefix(err.Error(), "flag provided but not defined: -")
	if !isUnknown {
		return err
	}

	suggestion, found := foreignFlags[name]
	if !found {
		suggestion = p.similarFlag(strings.ToLower(name))
	}
	if suggestion == "" {
		return err
	}
	return fmt.Errorf("%w; did you mean %s?", err, suggestion)
}

// similarFlag returns the flag that the unknown name most likely misspells or, failing that, a flag
// whose name contains it. It returns "" if there is neither.
func (p *parser) similarFlag(name string) string {
	const (
		maxTypos      = 2
		minPartLength = 4 // shorter words are part of too many flags
	)

	var closest, containing string
	closestDistance := min(maxTypos, len(name)/2) + 1
	p.flags.VisitAll(func(f *flag.Flag) {
		if distance := countTypos(name, f.Name); distance < closestDistance {
			closest = "-" + f.Name
			closestDistance = distance
		}
		if containing == "" && len(name) >= minPartLength && strings.Contains(f.Name, name) {
			containing = "-" + f.Name
		}
	})

	if closest != "" {
		return closest
	}
	return containing
}

// countTypos returns the edit distance between a and b, counted in typos. A typo is a byte that is
// missing, added, wrong, or swapped with the next byte.
func countTypos(a, b string) int {
	// rows[i][j] is the distance between a[:i] and b[:j].
	rows := make([][]int, len(a)+1)
	for i := range rows {
		rows[i] = make([]int, len(b)+1)
		rows[i][0] = i
	}
	for j := range rows[0] {
		rows[0][j] = j
	}

	for i := 1; i <= len(a); i++ {
		for j := 1; j <= len(b); j++ {
			substitution := rows[i-1][j-1]
			if a[i-1] != b[j-1] {
				substitution++
			}
			rows[i][j] = min(substitution, rows[i-1][j]+1, rows[i][j-1]+1)

			isSwap := i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1]
			if isSwap {
				rows[i][j] = min(rows[i][j], rows[i-2][j-2]+1)
			}
		}
	}
	return rows[len(a)][len(b)]
}
