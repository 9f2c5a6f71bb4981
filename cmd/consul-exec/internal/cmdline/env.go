package cmdline

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/consulexec/consulexec"
)

// The errors in this file never quote the offending text, because it may be part of a secret.

const byteOrderMark = "\ufeff"

// assignmentPattern matches the start of NAME=VALUE.
var assignmentPattern = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*=`)

// addVariables parses the content of an -env-file, and adds its variables to p.variables.
func (p *parser) addVariables(content string) error {
	content = strings.TrimPrefix(content, byteOrderMark)

	for i, line := range strings.Split(content, "\n") {
		line = strings.TrimRight(line, "\r")
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}

		if !assignmentPattern.MatchString(line) {
			return fmt.Errorf("line %d: want NAME=VALUE, with a name of letters, digits and _", i+1)
		}
		name, value, _ := strings.Cut(line, "=")
		if isQuoted(value) {
			return fmt.Errorf("line %d: the value of %s is in quotation marks, "+
				"which would be part of it: leave them out", i+1, name)
		}
		p.variables = append(p.variables, line)
	}
	return nil
}

func isQuoted(value string) bool {
	if len(value) < 2 {
		return false
	}
	first, last := value[0], value[len(value)-1]
	return first == last && (first == '"' || first == '\'')
}

// addEnvironment combines the variables from all -env and -env-file flags into one option. The
// values of -env are validated here rather than in the flag's setter, because package flag would
// include the value in the setter's error.
func (p *parser) addEnvironment() error {
	if p.variables == nil {
		return nil
	}

	environment := make(map[string]string)
	for _, variable := range p.variables {
		if !assignmentPattern.MatchString(variable) {
			return errors.New("-env: want NAME=VALUE, with a name of letters, digits and _")
		}
		name, value, _ := strings.Cut(variable, "=")
		environment[name] = value
	}
	p.cfg.EnvNames = slices.Sorted(maps.Keys(environment))
	p.addOption(consulexec.WithEnv(environment))
	return nil
}
