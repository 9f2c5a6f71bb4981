package runner

import (
	"embed"
	"strings"
)

//go:embed shell/*.sh
var shellFiles embed.FS

var (
	// launcher is the shell text that an agent runs.
	launcher = joinFiles("launch.sh")

	// plainLauncher takes its place for a command that has arguments, and needs no runner.
	plainLauncher = joinFiles("plain.sh")

	// program is the runner without its parameters. main.sh is last, as it calls main.
	program = "cx_child_program=" + quote(joinFiles("child.sh")) + "\n" +
		"cx_sweeper_program=" + quote(joinFiles("common.sh", "sweeper.sh")) + "\n" +
		joinFiles("common.sh", "state.sh", "frames.sh", "setup.sh", "refuse.sh", "payload.sh",
			"script.sh", "start.sh", "output.sh", "live.sh", "stderr.sh", "timer.sh", "kill.sh",
			"status.sh", "main.sh")

	// readFunctions precede the program in a read. No other job calls them, or has to carry them.
	readFunctions = joinFiles("read.sh")
)

// joinFiles joins shell files without comments, indentation and the lines that source
// variables.sh. No quoted text in them may span lines or contain " # ".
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
