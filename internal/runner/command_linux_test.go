package runner

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestUnchanged runs commands with and without the program beside them.
func TestUnchanged(t *testing.T) {
	commands := map[string]string{
		"only a comment":   "# nothing",
		"reserved words":   "}; done; fi; exit 5",
		"binary output":    `printf '\000\377\r\n\303'`,
		"script, one line": "#!/bin/sh",
		"script, NUL":      "#!/bin/sh\necho a\nexit 6\n\x00\x00\xff\x00",
		"script, files":    "#!/bin/sh -e\nls /proc/self/fd; umask; pwd; false; echo not here",
		"status 126":       "exit 126",
		"two streams":      "echo 1; echo 2 >&2; echo 3; echo 4 >&2",
		"no input":         "cat; echo $?",
		"umask":            "umask",
		"directory":        "pwd; echo $PWD",
		"environment":      "env | grep -v -e ^_= -e ^SHLVL= | sort",
		"limits":           "ulimit -a",
		"files":            "ls /proc/self/fd; readlink /proc/self/fd/0",
		"signals":          "grep Sig[BIC] /proc/self/status | sed 's/[0-9a-f]*\\(.......\\)$/\\1/'", // but for real-time ones
		"interrupt":        `trap 'echo interrupted' INT QUIT; kill -INT $$; kill -QUIT $$`,
		"a late child":     "(sleep 0.3; echo late) & echo early; exit 4",
		"a quiet exit":     "exec >&- 2>&-; sleep 0.1; exit 5",
		"TERM":             "trap 'exit 8' TERM; kill -TERM $$; exit 9",
		"pipefail":         "true | false",
		"its name":         "echo $0",
	}
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, "SHELL=/bin/sh", "code=d", "timer=e", "sh=g", "HOME=/", "IFS=,", "ENV=/dev/tty")
		for name, command := range commands {
			job := Job{Command: command}
			if strings.HasPrefix(command, "#!") {
				job = Job{Script: []byte(command)}
			}
			want := a.start(job).wait()
			a.run(Spec{Command: command}).check(name, want.output, ended(want.code, want.output))
		}
		a.nothingLeft()
	})
}

// TestAgentsEnvironment has variables, functions and options that would change what the program
// means. The command still gets them, but not the agent's OOM score.
func TestAgentsEnvironment(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, "BASH=/bin/bash", "BASH_VERSION=5", "KSH_VERSION=1", "FUNCNEST=1", "cx_run_id=theirs", "BASHOPTS=failglob:lastpipe",
			"SHELLOPTS=allexport:errexit:keyword:monitor:noglob:nounset:onecmd:pipefail:xtrace", "_POSIX2_VERSION=199209")
		for _, name := range append(utilities(), "true", "command", "printf", "read", "kill", "cd", "exec", "[") {
			a.setenv("BASH_FUNC_"+name+"%%", "() { :; }")
		}
		s := a.run(Spec{Command: "#!" + look("tail") + " -fn+1", Args: []string{"/proc/self/environ"}, Timeout: 3 * time.Second, RetainOutput: true})
		r := s.wait()
		for _, want := range []string{"FUNCNEST=1", "failglob", "nounset", map[string]string{"bash": "BASH_FUNC_sleep"}[sh.name]} {
			if !r.note.TimedOut || !strings.Contains(r.output, want) || strings.Contains(r.output, "privileged") {
				t.Errorf("want %s: %+v", want, r)
			}
		}
		s.tell(0).check("a question", r.output, r.note)
		a.nothingLeft()

		a = newAgent(t, sh)
		a.limits = "echo -1000 >/proc/$$/oom_score_adj || echo 500 >/proc/$$/oom_score_adj"
		may := a.start(Job{Command: "echo 0 >/proc/$$/oom_score_adj"}).wait().code == 0
		if r := a.run(Spec{Command: "cat /proc/self/oom_score_adj"}).wait(); may != (r.output == "0\n") {
			t.Errorf("the OOM score: %+v", r)
		}
	})
}

// FuzzWrap checks that a job runs exactly what it was given.
func FuzzWrap(f *testing.F) {
	for _, text := range []string{"", `''' \' " $(exit 1) \`, "$HOME`exit 1`\\'", "\n\n'\n", "-c * ~ %s !x # ;&|<>(){}[]\t\r", "ü\xff", "\x00"} {
		f.Add(text)
	}
	cat := look("cat")
	f.Fuzz(func(t *testing.T, text string) {
		t.Parallel()
		a := newAgent(t, shell{name: "sh", path: "/bin/sh"})
		check := func(what string, spec Spec, want string) { a.run(spec).check(what, want, ended(0, want)) }
		script := "#!" + cat + "\n" + text
		check("script", Spec{Command: script}, script)
		check("input", Spec{Command: "cat", Stdin: []byte(text)}, text)
		if !strings.Contains(text, "\x00") {
			check("command", Spec{Command: "printf %s " + quote(text)}, text)
			check("environment and arguments", Spec{Command: `printf %s "$A" "$@"`, Env: map[string]string{"A": text}, Args: []string{text, "", text}}, text+text+text)
		}
	})
}

// TestShells checks which shell runs the command.
func TestShells(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		mine := a.file(openDir(t), "mine", []byte("#!/bin/sh\necho \"my shell: $*\"\nexit 3\n"))
		long := "echo " + strings.Repeat("x", MaxArgLen)
		for _, test := range []struct {
			name, shell string // of the agent
			spec        Spec
			want        string
		}{
			{"not set", "", Spec{Command: "echo $0"}, sh.path + " 0"},
			{"empty", "SHELL=", Spec{Command: "echo $0"}, sh.path + " 0"},
			{"false", "SHELL=/bin/false", Spec{Command: "echo $0"}, " 1"},
			{"its own", "SHELL=" + mine, Spec{Command: "echo $0"}, "my shell: -c echo $0 " + mine + " 3"},
			{"in another's text", "A=a\nSHELL=/bin/false\nB=b", Spec{Command: "echo $0"}, sh.path + " 0"},
			{"with arguments", "SHELL=/bin/false", Spec{Command: "echo it", Args: []string{"a", "b"}, Shell: mine}, "my shell: -c echo it " + mine + " a b 3"},
			{"long", "SHELL=/bin/false", Spec{Command: long, Shell: mine}, "my shell: SHM/.consulexec-ID 3"},
		} {
			b := a.beside()
			if test.shell != "" {
				b.env = append(b.env, test.shell)
			}
			s := b.run(test.spec)
			r := s.wait()
			want := strings.NewReplacer("SHM", a.shm, "ID", s.id).Replace(test.want)
			if got := fmt.Sprint(strings.TrimSpace(r.output), " ", r.note.Status); got != want {
				t.Errorf("%s: %.200q, want %q", test.name, got, want)
			}
		}
		a.nothingLeft()
	})
}

func TestShellIsFoundInAgentsPATH(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		bin := t.TempDir()
		must(t, os.Symlink("/bin/sh", filepath.Join(bin, "my-shell")))
		a.setenv("PATH", os.Getenv("PATH")+":"+bin)

		s := a.run(Spec{
			Command: `echo "$0 $PATH"`,
			Shell:   "my-shell",
			Env:     map[string]string{"PATH": "/no/such"},
		})
		const want = "my-shell /no/such\n"
		s.check("the command", want, ended(0, want))
	})
}

// TestEnv sets variables of any value, and such as mean something to a shell.
func TestEnv(t *testing.T) {
	env := map[string]string{
		"EMPTY":   "",
		"PATH":    "/my/bin:" + os.Getenv("PATH"),
		"IFS":     ",a",
		"SHELL":   "/bin/false",
		"TMPDIR":  "/no/such/dir",
		"HOME":    "/my home",
		"LC_ALL":  "C",
		"SECONDS": "71",
		"RANDOM":  "72",
		"A":       "the caller's",
	}
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, "A=the agent's", "B=the agent's", "SECONDS=5", "IFS=x")
		// A script that prints its environment as it gets it. A shell would change it.
		s := a.run(Spec{Command: "#!" + look("cat") + " /proc/self/environ\n", Env: env})
		command := a.run(Spec{Command: `echo "$A"`, Env: env}) // whose shell is not Env's
		got := map[string]string{}
		for v := range strings.SplitSeq(s.wait().output, "\x00") {
			name, value, _ := strings.Cut(v, "=")
			got[name] = value
			if strings.HasPrefix(name, "cx_") || name == "consulexec" {
				t.Errorf("the command sees the program's %s", name)
			}
		}
		want := maps.Clone(env)
		want["B"] = "the agent's"
		for name, want := range want {
			if value, ok := got[name]; !ok || value != want {
				t.Errorf("%s is %q, want %q", name, value, want)
			}
		}
		command.check("a command", "the caller's\n", ended(0, "the caller's\n"))
		if sh.name == "bash" {
			r := a.run(Spec{Command: ": >ran", Env: map[string]string{"UID": "7", "Z": ""}}).wait()
			if r.note.Status != 126 || !strings.HasPrefix(r.output, "consulexec: not run: its environment") || !strings.Contains(r.output, "UID") || has(a.dir, "ran") {
				t.Errorf("a variable that can't be set: %+v", r)
			}
		}
		a.nothingLeft()
	})
}

// TestData gives commands scripts, input and arguments of any length.
func TestData(t *testing.T) {
	long := make([]byte, 300<<10)
	rand.NewChaCha8([32]byte{1}).Read(long)
	long[len(long)-1] = '!'
	words := []string{"", "a b", "x\ny\n", "*", "-e", "--", "$HOME", "'", ""}
	printed := fmt.Sprint(len(words)) + "|" + strings.Join(words, "|") + "|"
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		for _, test := range []struct {
			name string
			spec Spec
			want string
			code int
		}{
			{"none", Spec{Command: "wc -c | tr -d ' '; cat", Stdin: []byte{}}, "0\n", 0},
			{"a byte", Spec{Command: "cat", Stdin: []byte("\n")}, "\n", 0},
			{"long", Spec{Command: "cat", Stdin: long}, string(long), 0},
			{"regular", Spec{Command: "[ ! -f /dev/stdin ] || echo regular; wc -c | tr -d ' '", Stdin: long}, "regular\n307200\n", 0},
			{"in parts", Spec{Command: "head -n 1 >/dev/null; read -r b; echo \"$b\"", Stdin: []byte("a\nb\nc\n")}, "b\n", 0},
			{"long script", Spec{Command: "#!" + look("tail") + " -c1\n" + string(long)}, "!", 0},
			{"arguments", Spec{Command: `printf '%s|' $# "$@"`, Args: words}, printed, 0},
			{"a script's", Spec{Command: "#! /bin/sh -e\n" + `printf '%s|' $# "$@"`, Args: words}, printed, 0},
			{"long ones", Spec{Command: `printf %s "$@"`, Args: []string{strings.Repeat("'", MaxArgLen), strings.Repeat("$", MaxArgLen)}}, strings.Repeat("'", MaxArgLen) + strings.Repeat("$", MaxArgLen), 0},
			{"too long for a process", Spec{Command: `printf %s "$2"`, Args: []string{strings.Repeat("x", MaxArgLen+1), "b"}}, "b", 0},
			{"hard to quote", Spec{Command: ": " + strings.Repeat(`\$\$\$\'`, maxInlineCommand/8-10) + "; echo a"}, "a\n", 0},
			{"twice as long when quoted", Spec{Command: ": " + strings.Repeat(`'$'""`, maxInlineCommand/5-10) + "; echo a"}, "a\n", 0},
			{"interpreter", Spec{Command: "#!" + look("echo") + "  a  b  \n", Args: []string{"c  d"}}, "a  b SHM/.consulexec-ID c  d\n", 0},
			{"all", Spec{
				Command:      "#!/bin/sh -u\necho \"$A $1\"; cat; exit 3\n\x00\n",
				Args:         []string{"arg"},
				Env:          map[string]string{"A": "env\n", "A_B": "c"},
				Stdin:        []byte("input\nunset A\n"),
				MaxOutput:    1000,
				Timeout:      time.Hour,
				RetainOutput: true,
			}, "env\n arg\ninput\nunset A\n", 3},
		} {
			s := a.run(test.spec)
			want := strings.Replace(test.want, "SHM/.consulexec-ID", a.shm+"/.consulexec-"+s.id, 1)
			s.check(test.name, want, ended(test.code, want))
		}
		if r := a.run(Spec{Command: "#!/no/such/interpreter"}).wait(); r.note.Status != 127 || !strings.Contains(r.output, "/no/such/interpreter") {
			t.Errorf("no interpreter: %+v", r)
		}
		a.nothingLeft()
	})
}

// TestMaxOutput checks that a node passes on exactly the largest output, at once, and
// that the command does not notice.
func TestMaxOutput(t *testing.T) {
	data := make([]byte, 1<<20+70_000)
	rand.NewChaCha8([32]byte{2}).Read(data)
	file := filepath.Join(t.TempDir(), "data")
	must(t, os.WriteFile(file, data, 0o600))
	live := "echo first; until [ -e go ]; do sleep 0.1; done; i=100; while [ $i -lt 160 ]; do printf %0100d $i; sleep 0.01; i=$((i + 1)); done"
	pieces := "first\n"
	for i := 100; i < 160; i++ {
		pieces += fmt.Sprintf("%0100d", i)
	}
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		check := func(s *started, output string, limit int) {
			t.Helper()
			part := output[:min(len(output), limit)]
			note := ended(0, part)
			note.OverLimit = len(output) > limit
			s.check(fmt.Sprintf("%d bytes, limit %d", len(output), limit), part, note)
		}
		limits := []int{5, 300, 5000}
		var lives []*started
		for _, limit := range limits {
			lives = append(lives, a.run(Spec{Command: live, MaxOutput: int64(limit)}))
		}
		for _, limit := range []int{1, 4096, 4097, 1 << 20} {
			for _, length := range []int{limit, limit + 1, limit + 70_000} {
				check(a.run(Spec{Command: `head -c "$1" "$2"`, Args: []string{fmt.Sprint(length), file}, MaxOutput: int64(limit)}), string(data[:length]), limit)
			}
		}
		nothing := killable(Spec{Command: "echo a"})
		nothing.MaxOutput = 0
		check(a.start(nothing.Job(runID(), "start")), "a\n", 0)
		for i, limit := range limits {
			first := "first\n"[:min(limit, 6)]
			lives[i].untilTrue("the first line", func() bool { return lives[i].printed() == first })
		}
		a.file(a.dir, "go", nil)
		for i, limit := range limits {
			check(lives[i], pieces, limit)
		}
		a.nothingLeft()
	})
}
