package cmdline

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/textfile"
)

// These limits keep a wrong file, such as /dev/zero, from exhausting the memory.
const (
	maxInputSize     = 32 << 20 // for a script or -stdin-file; the library's limit for a whole job
	maxNodesFileSize = 16 << 20 // room for nodeset.MaxNames names, each with a comment
)

// stdinPaths are the paths that refer to standard input.
var stdinPaths = []string{"/dev/stdin", "/dev/fd/0", "/proc/self/fd/0"}

func isStdinPath(name string) bool {
	return slices.Contains(stdinPaths, path.Clean(name))
}

// meansStdin reports whether a flag that reads the named file gets standard input.
func meansStdin(name string) bool {
	return name == "-" || isStdinPath(name)
}

// isNullDevice reports whether name is /dev/null or, on Windows, NUL. That name is how a user asks
// for an empty file, whereas other empty input may come from a command that failed.
func isNullDevice(name string) bool {
	return strings.EqualFold(path.Clean(name), os.DevNull)
}

// wantsStdin reports whether the flag's value refers to standard input. This also covers files that
// the Consul client reads, as in -token-file=/dev/stdin. For those flags, however, "-" is an
// ordinary file name.
func (g givenFlag) wantsStdin() bool {
	if g.value == "-" {
		return g.flag.readsFile()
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

// readFile returns the content of the named file, and fails if it has more than limit bytes. It reads
// p.stdin if name is "-" or one of stdinPaths.
func (p *parser) readFile(name string, limit int) (string, error) {
	if meansStdin(name) {
		p.cfg.HandlesInput = true
		return textfile.Read(p.stdin, limit)
	}

	file, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer file.Close()
	return textfile.Read(file, limit)
}

// setInput applies -stdin-file.
func (p *parser) setInput(input string) error {
	if input == "" {
		if err := p.checkEmptyInput(); err != nil {
			return err
		}
	}

	size := len(input)
	p.cfg.StdinBytes = &size
	p.cfg.HandlesInput = true
	p.addOption(consulexec.WithStdin([]byte(input)))
	return nil
}

// checkNeededInput refuses a command that would run without the input that it reads. reader is the
// program in the command that reads it, or "". Our own standard input does not matter, because
// `consul-exec 'cat >app.conf'` would empty app.conf whatever that input is.
func (p *parser) checkNeededInput(reader string) error {
	if reader == "" || p.cfg.StdinBytes != nil {
		return nil
	}
	return fmt.Errorf("nothing ran: %s in the command reads standard input, but would get none: "+
		"before the command, add -stdin-file=FILE to send a file, -stdin-file=- to pass on your own "+
		"input, or -stdin-file=%s if empty input is what you want", reader, os.DevNull)
}

// checkEmptyInput returns an error unless the file of -stdin-file, which had no data, is empty on
// purpose. Otherwise `false | consul-exec -stdin-file=- 'cat >app.conf'` would empty app.conf.
func (p *parser) checkEmptyInput() error {
	const advice = "to send empty input, name an empty regular file or " + os.DevNull

	if isNullDevice(p.fileName) {
		return nil
	}

	info, err := p.statFile(p.fileName)
	if err != nil || !info.Mode().IsRegular() {
		return errors.New("is empty, so nothing ran: did the command that writes it fail? " + advice)
	}
	if info.Size() > 0 && meansStdin(p.fileName) {
		return errors.New("is empty, so nothing ran: an earlier command has read all of it; " + advice)
	}
	return nil
}

// statFile describes the file that readFile reads.
func (p *parser) statFile(name string) (fs.FileInfo, error) {
	if !meansStdin(name) {
		return os.Stat(name)
	}
	if file, isFile := p.stdin.(*os.File); isFile {
		return file.Stat()
	}
	return nil, errors.ErrUnsupported
}

// connectionReadsStdin reports whether the Consul client will read one of its files from standard input.
func (p *parser) connectionReadsStdin() bool {
	consul := p.cfg.Consul
	paths := []string{
		consul.TokenFile, consul.TLSConfig.CAFile, consul.TLSConfig.CertFile, consul.TLSConfig.KeyFile,
	}
	return slices.ContainsFunc(paths, isStdinPath)
}
