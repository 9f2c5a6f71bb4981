package runner

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// This file is about the place from which a script runs. See shell/script.sh and shell/workspace.sh.

// parentSearchers matches the names of Node.js, Deno, Bun and uv, and of programs that start them.
// Each loads code or settings from the directories above a script.
const parentSearchers = `(node|nodejs|npm|npx|pnpm|pnpx|yarn|tsx|ts-node(-\w+)?|zx|deno|bun|bunx|uv|uvx)` +
	`[-.\d]*`

var (
	// parentSearcherWord matches such a program among the words of a #! line. It may follow env,
	// sudo or another program that starts it, and "env -S" needs no space before it.
	parentSearcherWord = regexp.MustCompile(`(^|[\s/"']|-S|--split-string=)` + parentSearchers + `($|[\s"'])`)

	// parentSearcherExec matches the line with which a shell script hands itself to such a program.
	parentSearcherExec = regexp.MustCompile(`(?m)^[^#\n]*\bexec\s+(\S*env\s+)?(\S*/)?` + parentSearchers +
		`[ \t].*\$\{?0`)
)

// searchesParents reports whether a script is run by a program that loads code from the directories
// above the script. interpreter is the shell, or the words of the #! line.
func searchesParents(interpreter, script string) bool {
	return parentSearcherWord.MatchString(interpreter) || parentSearcherExec.MatchString(script)
}

// Workspaces returns the workspaces that an agent with this process's environment and working
// directory may have created outside its TMPDIR. It is for tests, which end before the sweeper does.
func Workspaces() []string {
	stateDir, _, _ := strings.Cut(os.Getenv("STATE_DIRECTORY"), ":")
	cacheDir, _, _ := strings.Cut(os.Getenv("CACHE_DIRECTORY"), ":")
	home := os.Getenv("HOME")
	places := []string{
		"/var/lib", "/var/cache", "/root", stateDir, cacheDir, home, ".", // may be private
		"/var/tmp", "/dev/shm",
	}

	var paths []string
	for _, place := range places {
		entries, _ := os.ReadDir(place) // most of the places do not exist
		for _, entry := range entries {
			if strings.HasPrefix(entry.Name(), RunFilePrefix) && strings.HasSuffix(entry.Name(), ".work") {
				paths = append(paths, filepath.Join(place, entry.Name()))
			}
		}
	}
	return paths
}
