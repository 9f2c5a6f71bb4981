package cmdline

import (
	"fmt"
	"io"
	"os"
	"path"
	"slices"
)

// stdinPaths are the paths that refer to standard input.
var stdinPaths = []string{"/dev/stdin", "/dev/fd/0", "/proc/self/fd/0"}

func isStdinPath(name string) bool {
	return slices.Contains(stdinPaths, path.Clean(name))
}

// wantsStdin reports whether the flag's value refers to standard input. This also covers files that
// the Consul client reads, as in -token-file=/dev/stdin. For those flags, however, "-" is an
// ordinary file name.
func (g givenFlag) wantsStdin() bool {
	if g.value == "-" {
		return g.flag.readsFile
	}
	return g.flag.IsPath() && isStdinPath(g.value)
}

// checkStdinReaders refuses a command line that would read standard input twice.
func (p *parser) checkStdinReaders() error {
	var readers []string
	for _, given := range p.given {
		if given.wantsStdin() {
			readers = append(readers, "-"+given.flag.Name+"="+given.value)
		}
	}
	if p.flags.Arg(0) == "-" {
		readers = append(readers, "the script (-)")
	}

	if len(readers) < 2 {
		return nil
	}
	return fmt.Errorf("%s and %s both want standard input: name a file for the first", readers[0], readers[1])
}

// readFile returns the content of the named file. It reads p.stdin if name is "-" or one of
// stdinPaths.
func (p *parser) readFile(name string) (string, error) {
	if name != "-" && !isStdinPath(name) {
		content, err := os.ReadFile(name)
		return string(content), err
	}

	p.cfg.HandlesInput = true
	content, err := io.ReadAll(p.stdin)
	return string(content), err
}
