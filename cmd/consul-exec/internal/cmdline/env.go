package cmdline

import (
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/envfile"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/textfile"
)

// assignmentPattern matches the start of NAME=VALUE.
var assignmentPattern = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*=`)

// addVariable applies -env. It leaves the error to addEnvironment, because package flag would include
// the value, which may be secret, in a setter's error.
func (p *parser) addVariable(assignment string) {
	if !assignmentPattern.MatchString(assignment) {
		p.hasBadVariable = true
		return
	}
	name, value, _ := strings.Cut(assignment, "=")
	p.variables[name] = value
}

// addVariables applies -env-file.
func (p *parser) addVariables(content string) error {
	if isNullDevice(p.fileName) {
		return nil
	}
	return envfile.Parse(textfile.Decode(content), p.variables)
}

// addEnvironment combines the variables from all -env and -env-file flags into one option.
func (p *parser) addEnvironment() error {
	if p.hasBadVariable {
		return errors.New("-env: want NAME=VALUE, with a name of letters, digits and _")
	}
	if len(p.variables) == 0 {
		return nil
	}

	p.cfg.EnvNames = slices.Sorted(maps.Keys(p.variables))
	p.addOption(consulexec.WithEnv(p.variables))
	return nil
}
