package runner

import (
	"embed"
	"strings"
)

//go:embed shell/*.sh
var shellFiles embed.FS

var (
	// launcher is the shell text that an agent runs. It starts the runner in a new shell.
	launcher = joinFiles("launch.sh")

	// plainLauncher replaces launcher for a command that has arguments but does not need the
	// runner.
	plainLauncher = joinFiles("plain.sh")

	// sharedProgram is the text that the runner and the sweeper share. A job contains it only once.
	sharedProgram = joinFiles("common.sh", "workspace.sh")

	// program is the runner's text without its parameters. main.sh comes last, because it calls
	// main.
	program = "cx_shared_program=" + quote(sharedProgram) + "\n" +
		"cx_child_program=" + quote(joinFiles("child.sh")) + "\n" +
		"cx_sweeper_program=" + quote(joinFiles("sweeper.sh")) + "\n" +
		joinFiles("state.sh", "frames.sh", "setup.sh", "refuse.sh", "payload.sh", "script.sh",
			"start.sh", "output.sh", "live.sh", "stderr.sh", "timer.sh", "kill.sh", "status.sh", "main.sh")

	// readFunctions is the text that a [ReadJob] puts before program. Other jobs never call these
	// functions, and so leave them out.
	readFunctions = joinFiles("read.sh")
)

// joinFiles concatenates the named shell files. It strips their comments and indentation, and the
// lines that source variables.sh. It does not parse the files, so a quoted string in them must not
// span lines or contain " # ".
func joinFiles(names ...string) string {
	var text strings.Builder
	for _, name := range names {
		source, err := shellFiles.ReadFile("shell/" + name)
		if err != nil {
			panic(err) // the files are embedded
		}

		for line := range strings.Lines(string(source)) {
			line, _, _ = strings.Cut(strings.TrimSpace(line), " # ")
			if line != "" && !strings.HasPrefix(line, "#") && line != ". ./variables.sh" {
				text.WriteString(line + "\n")
			}
		}
	}
	return text.String()
}
