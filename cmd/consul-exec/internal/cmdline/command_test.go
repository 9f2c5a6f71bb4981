package cmdline

import (
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

func TestWordsThatTheRemoteShellWouldChangeAreRefused(t *testing.T) {
	tests := []struct {
		name    string
		args    []string
		badWord string
	}{
		{name: "space", args: []string{"rm", "-rf", "/a b/c"}, badWord: "/a b/c"},
		{name: "space in the program", args: []string{"/a b/run", "x"}, badWord: "/a b/run"},
		{name: "empty word", args: []string{"rm", "-rf", ""}, badWord: ""},
		{name: "variable", args: []string{"echo", "$HOME"}, badWord: "$HOME"},
		{name: "glob", args: []string{"ls", "*.log"}, badWord: "*.log"},
		{name: "redirection", args: []string{"grep", ">", "app.conf"}, badWord: ">"},
		{name: "semicolon", args: []string{"a", ";", "b"}, badWord: ";"},
		{name: "background", args: []string{"a", "&"}, badWord: "&"},
		{name: "operator within a word", args: []string{"grep", "a|b"}, badWord: "a|b"},
		{name: "quote", args: []string{"a", "it's"}, badWord: "it's"},
		{name: "home directory", args: []string{"a", "~/x"}, badWord: "~/x"},
		{name: "home directory in a value", args: []string{"a", "x=~/x"}, badWord: "x=~/x"},
		{name: "braces", args: []string{"rm", "/x/{a,b}"}, badWord: "/x/{a,b}"},
		{name: "newline", args: []string{"a", "x\ny"}, badWord: "x\ny"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			fixture.CheckContains(t, "the error", refusal(test.args...),
				strconv.Quote(test.badWord)+" as one word")
		})
	}
}

func TestCommandWithoutShellSyntaxIsAdvisedToDropItsShell(t *testing.T) {
	for _, word := range []string{"/srv/old logs", ""} {
		got := refusal("rm", "-r", word)

		if !strings.Contains(got, "add -shell=false") || strings.Contains(got, "quote") {
			t.Errorf("with %q, got the error %q, want it to advise only -shell=false", word, got)
		}
	}
}

// Without a shell, /srv would be an argument of rm, or the word would not be expanded.
func TestCommandWithShellSyntaxIsAdvisedToBecomeAScript(t *testing.T) {
	operators := []string{"&&", "||", "|", ";", "&", ">", "2>>", "<", "\n", "#", "&& ls", "/c;"}
	expansions := []string{"*.log", "a?", "[ab]", "{a,b}", "~/x", "$HOME", "`pwd`", "'/c d'", `"/c d"`}
	for _, word := range append(operators, expansions...) {
		got := refusal("rm", "-r", "/a b", word, "/srv")

		if !strings.Contains(got, "send a script") || strings.Contains(got, "-shell=false") {
			t.Errorf("with %q, got the error %q, want it to advise a script", word, got)
		}
	}
}

func TestAdvisedScriptGetsItsValueOrRunsNothing(t *testing.T) {
	testenv.RequireProgram(t, "sh")
	_, script, _ := strings.Cut(refusal("ls", "*"), "in FILE:")
	script, _, _ = strings.Cut(script, "\n")
	const stubs = `ls() { printf '[%s]' "$@"; }; date() { :; };`

	for value, want := range map[string]string{"no such; dir": "[/srv/no such; dir/*]", "": ""} {
		got, _ := exec.Command("sh", "-c", stubs+script, "sh", value).Output() // it fails for ""
		if string(got) != want {
			t.Errorf("with %q, ls has got the arguments %q, want %q", value, got, want)
		}
	}
}

func TestWordsBecomeTheCommand(t *testing.T) {
	tests := []struct {
		name string
		args []string
		want string
	}{
		{name: "one word", args: []string{"ls '/a b/c' && echo $HOME"}, want: "ls '/a b/c' && echo $HOME"},
		{name: "no shell", args: []string{"-shell=false", "ls", "/a b/c", ""}, want: `exec "$@"`},
		{
			name: "flags and a tilde within a word",
			args: []string{"git", "-C", "/x", "show", "--stat=80", "HEAD~1"},
			want: "git -C /x show --stat=80 HEAD~1",
		},
		{name: "operators", args: strings.Fields("( a | b ) && c || d"), want: "( a | b ) && c || d"},
		{name: "assignment", args: []string{"A=1", "env"}, want: "A=1 env"},
		{
			name: "empty braces",
			args: []string{"find", ".", "-exec", "ls", "{}", "+"},
			want: "find . -exec ls {} +",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			cfg, err := Parse(test.args, nil)
			if err != nil || cfg.Command != test.want {
				t.Errorf("Parse(%q): command %q, error %v; want %q", test.args, cfg.Command, err, test.want)
			}
		})
	}
}
