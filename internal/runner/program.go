package runner

import (
	_ "embed" // for the program
	"fmt"
	"strings"
)

var (
	//go:embed job.sh
	source string
	//go:embed sweeper.sh
	sweeper string
	//go:embed errors.sh
	keepErrors string

	program = "cx_sweeper=" + quote(withoutComments(sweeper)) + "\n" + withoutComments(source)
)

// withoutComments drops comments, empty lines and tabs, which would only make each job larger.
// No quoted text has a # after a space, or begins a line with # or a tab.
func withoutComments(source string) string {
	var text strings.Builder
	for line := range strings.Lines(source) {
		line, _, _ = strings.Cut(strings.TrimSpace(line), " # ")
		if line != "" && !strings.HasPrefix(line, "#") {
			text.WriteString(line + "\n")
		}
	}
	return text.String()
}

// launch runs the program. The program's text is in the environment. In the arguments,
// a search for the command among the processes would find it. Only bash has B among its
// options. It still heeds its environment here, so this is one line of special built-ins.
const launch = `consulexec=$1; export consulexec; case $- in *B*) set -- -p ;; *) set -- ;; esac; ` +
	`trap 'printf "\000consulexec-%[1]s \000consulexec: not run: there is no setsid\n` +
	`\000consulexec-%[1]s 126-,refused\000"; exit 126' EXIT; ` +
	`exec setsid /bin/sh ${1-} -c 'eval "$consulexec"' consulexec-%[1]s "$PPID" ${1-}`

// launcher returns the shell text that an agent runs.
func launcher(params parameters) string {
	line := fmt.Sprintf(launch, params[paramRunID])
	if Action(params[paramAction]) == ActionStart {
		return line
	}

	// A query that cannot start knows nothing of the command.
	return strings.Replace(line, "exec setsid", "trap - EXIT; exec setsid", 1)
}
