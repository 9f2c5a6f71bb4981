package readsinput

import (
	"runtime"
	"strings"
	"testing"
)

func TestCommandsThatReadTheirInputAreRecognized(t *testing.T) {
	commands := map[string][]string{ // by the program that reads
		"cat": {
			"cat >f", "cat>>f", "cat >|f", "cat 1>f", "cat &>f", "cat - >f", "cat /dev/stdin >f",
			"cat -- - >f", "cat </dev/stdin >f", ">f cat", `cat >"$F"`, "cat >$(mktemp)", "cat >f 2>&1",
			"cat 3<g >f", "cat | wc", "cat |& wc", "cat | a | b", "cat | wc <f", `\cat >f`,
			`"c"'at' >f`, "A=b cat >f", "/bin/cat >f", "/usr/bin/cat >f", "/usr/local/bin/cat >f",
			"! cat >f", "cat \\\n>f",

			"cd /opt && cat >f.new && mv f.new f", "test -d d || mkdir d; cat >d/f",
			"cd /\ncat >f\nwc <f", "false || cat >f", "date | wc && cat | wc", "(cat >f)",
			"{ echo a; cat; } >f", "(cd d; cat) | wc", "if cat >f; then :; fi", "if a; then cat; fi >f",
			"if a; then b; elif c; then d; else cat >f; fi", "sleep 1 & cat >f",
			"for a in b; do :; done; cat >f", "exec 3<g; cat >f", "exec 2>log; cat >f",
			"cat >f; exec <g", "cat >f; g() { :; }", "#!/bin/sh\ncat >f\n",
			"#!/usr/bin/env bash\r\ncat >f\r\n",

			"exec cat >f", "timeout -k 1 $T cat >f", "env -i A=b cat >f", "sudo -n -- sh -c cat >f",
			"sudo sh -c 'cat >f'", `sh -c "cat >$F"`, `sh -c 'cat >"$1"' sh f`,
			"bash -euo pipefail -c 'cat >f'", `sh -c "sh -c \"cat >f\""`, `sh -c cat\ \>f`,
			"su -c 'cat >f'", "su - www -s /bin/sh -c 'cat >f'",
		},
		"tee": {
			"tee f", "tee -a f g | wc -l", "tee $F", `tee "$@"`, "tee >(logger)", "tee f >/dev/null",
			"sudo -n /usr/bin/tee /etc/f", "sudo -u www A=b tee f", `sudo -Hu "$U" tee f`,
			"doas -u www tee f", "tee >f", "sudo tee -a | sh",
		},
		"bash": {
			"bash", "bash -l", "bash -ex >log 2>&1", "sudo -i bash", "(bash)", "cd d && bash -s",
			"a; bash -", "bash -s -- a --version", "bash -es $A", "bash /dev/stdin a", "bash # note\n",
		},
		"sh":       {"sh", "/bin/sh -s a", "exec sh", "env A=b sh"},
		"sudo":     {"sudo -i", "sudo -u www -s"},
		"su":       {"su", "sudo su -", "su - www"},
		"python":   {"python", "a; python -"},
		"python3":  {"python3 -u", "cd d; python3 -u - --version $A", "python3 /dev/stdin"},
		"perl":     {"perl -w", "a; perl -Mstrict - b"},
		"ruby":     {"ruby", "a; ruby -"},
		"node":     {"node", "a; node -"},
		"crontab":  {"crontab -", "crontab -u www -; date", "crontab /dev/stdin"},
		"dd":       {"dd of=f", "dd of=$F bs=1M status=none", `dd "of=$F" if=/dev/stdin`},
		"patch":    {"patch", "cd d && patch -p1", "patch -p 1 -d d f", "patch --merge -i -"},
		"xargs":    {"xargs", "xargs -0 rm -f", "xargs -n1 -I{} cp {} $D", "xargs ls --version"},
		"kubectl":  {"kubectl apply -f -", "kubectl -n a apply --filename=/dev/stdin", "kubectl apply -f-"},
		"cp":       {"cp /dev/stdin f", "cp -f /dev/stdin $F"},
		"install":  {"install -m 644 -o www /dev/stdin f", "install -Dm600 /dev/stdin f"},
		"base64":   {"base64 -d >f", "base64 --decode | sh", "base64 -w0 - >f"},
		"gzip":     {"gzip -9 >f", "gzip -dc | psql"},
		"gunzip":   {"gunzip >f", "gunzip -c | mysql db"},
		"zcat":     {"zcat | sh"},
		"xz":       {"xz -d -T0 >f"},
		"zstd":     {"zstd -19 >f"},
		"sort":     {"sort -u >f", "sort -t, -k2 | uniq"},
		"envsubst": {"envsubst >f", "envsubst '$A $B' >f"},
		"sed":      {"sed s/a/b/ >f", `sed -E "s/a/$B/" - >f`, "sed -e a -e b >f", "sed -nf script >f"},
		"jq":       {"jq . >f", "jq >f", `jq -r --arg a "$A" '.[$a]' | sh`},
		"tr":       {`tr -d '\r' >f`, "tr $A $B >f"},
		"psql":     {"psql", "sudo -u db psql db user", `psql "$URL"`, "su - postgres -c 'psql -h a -d b'"},
		"mysql":    {"mysql", "mysql -uroot -p$P db", "mysql -h a -p db >log", "mysql --user=a --password=b"},
		"mariadb":  {"mariadb db", "mariadb --default-character-set=utf8mb4 db"},
		"sqlite3":  {"sqlite3 app.db", "sqlite3 -readonly app.db"},
		"tar": {
			"tar x", "tar xz -C /opt", "tar xzf -", "tar xfC - /opt", "tar -C $D -xvzf - a b",
			"tar xf /dev/stdin", "tar --extract --file=- --strip-components=1",
			"tar -xzf - -C /opt --no-same-owner",
		},
	}
	checkPrograms(t, commands)
}

func TestOtherCommandsAreNotRecognized(t *testing.T) {
	commands := map[string][]string{ // by the reason
		"no such program": {
			"", "uptime", "A=b", ">f", `pgrep -f "tee /var/log/app.log"`, "journalctl -o cat >f",
			"virt-cat >f", "command -v tee >/dev/null", "# tee f\ndate", "echo 'cat >f'", "./cat >f",
			"/opt/bin/tee f", "$DIR/tee f", "$SUDO tee f", "tee$X f", "./sudo tee f", "ssh a 'cat >f'",
			"echo <<END\ntee f\nEND",
		},
		"its own input": {
			"date | tee f", "date |& sudo tee f", "crontab -l | crontab -", "a | { b; cat >f; }",
			"a | tee f | b", "<g cat >f", "cat >f 0<g", "cat >f <<END\nx\nEND", "tee f <<<a",
			"tee f <&3", "tee f <&-", "tee f <>g", "tee f </dev/null", "{ cat >f; } <g",
			"(tee f) < <(date)", "if a; then tee f; fi <g", "sh -c 'tee f' <g", "bash <<END\ndate\nEND",
			"mysql db <dump",
		},
		"skipped": {
			"while a; do tee f; done", "for a in b; do tee f; done", "case a in a) tee f;; esac",
			"a=${b:-$(cat)}", "echo `tee f`", "exec > >(tee log); date", "tee f &", "a && tee f &",
			"{ tee f; } &",
		},
		"stopped": {
			"exec <g; tee f", "exec 0<g && tee f", "if a; then exec <g; fi; tee f",
			"command exec <g; tee f", "case a in a) exec <g;; esac; tee f", "tee() { :; }; tee f",
			"function g { tee f; }; a | g",
		},
		"not a shell's command": {
			"tee f; (", "tee 'f", "#!/usr/bin/python3\nsort | cat", "\ufeff#!/usr/bin/env ruby\npatch",
			"su -s /usr/bin/python3 -c patch", "fish -c 'tee f'",
		},
		"an input file": {
			"cat f >g", "cat f - >g", "cat $F >g", `cat "$F" >g`, "cat * >g", "cat <(a) >g",
			"cat -- -n >g", "sed s/a/b/ f >g", "sed -e a f >g", "sed f -e a >g", "sed $A >g",
			`sed "$@" >g`, `jq "${a[@]}" >g`, "jq . f >g", "sort f -o f", "gzip -c f >g",
			"base64 -i f >g", "tar xf f", "tar xzf $F", "tar x $A", "tar -xf f", "tar x --file f",
			"tar xCf - f", "tar $A", "dd if=f of=g", "dd of=g $A", "patch f g", "patch -i f",
			"patch $A", "xargs -a f rm", "xargs $A", "crontab f", "kubectl apply -f f", "cp - f",
			"cp f /dev/stdin", "install f g", "bash f", "bash - f", "bash $F", `bash "$F"`, "bash f -s",
			"python3 f -", "node f", "mysql $OPTIONS", "sqlite3 db .tables",
		},
		"an unknown argument": {
			"bash --version", "python3 -V", "python3 -m a -", "python3 -c a", "perl -v", "perl -e a",
			"ruby -v", "node -v", "tee --help f", "tee f --version", "cat --version >f", "cat -$A >f",
			"patch --version", "xargs --version", "jq -n 1 >f", "jq -rn 1 >f", "sed -i s/a/b/ >f",
			"sed >f", "envsubst -v a >f", "dd of=f count=0 seek=1G", "dd", "tar", "tar c d", "tar xf",
			"tar czf - d", "crontab -l", "tee", "kubectl apply -k d", "kubectl get pods", "kubectl",
			"psql -c a", "psql -l", "mysql -e a", "mysql -V", "sqlite3 -version", "sh -c date",
			"sh -sc date", `sh -c "$A"`, "sh -c", "sh -nc 'tee f'", "sudo", "sudo -l tee f",
			"sudo -b tee f", "sudo -i date", "su -c date", "timeout", "env", "exec",
			"perl -MJSON", "ruby -rjson", "node -r fs", "sort -o f{,}", "su -s /opt/app/run app",
		},
		"its output is not used": {
			"cat", "cat >&2", "cat 2>f", "cat >f >&2", "sort", "jq .", "a >f; cat", "{ cat >&2; } >f",
		},
		"not the whole command": {
			"cd d; bash", "mysql && echo up", "if psql; then a; fi", "python3 | wc", "sh -c 'a; mysql'",
			"a; sh -c mysql", "a; sudo -i",
		},
	}
	for reason, commands := range commands {
		for _, command := range commands {
			if got := InCommand(command, ""); got != "" {
				t.Errorf("InCommand(%q) = %q, want none: %s", command, got, reason)
			}
		}
	}
}

// checkPrograms checks what InCommand returns for each command. commands is indexed by that result.
func checkPrograms(t *testing.T, commands map[string][]string) {
	t.Helper()

	for want, commands := range commands {
		for _, command := range commands {
			if got := InCommand(command, ""); got != want {
				t.Errorf("InCommand(%q) = %q, want %q", command, got, want)
			}
		}
	}
}

func TestWrappersHideNoReader(t *testing.T) {
	checkPrograms(t, map[string][]string{
		"cat": {
			"flock l sh -c 'cat >f'", "flock l -c 'cat >f'", "flock -w 5 $L --command 'cat >f'",
			"flock -xn l cat >f", "runuser -u www -- sh -c 'cat >f'", "runuser -l www -c 'cat >f'",
			"runuser www -g web -s /bin/sh -c 'cat >f'", "time cat >f", "time -p { cat; } >f",
		},
		"tee": {
			"flock --timeout=5 l tee f", "runuser -u www tee f", "nice tee f", "nice -n -5 tee f",
			"nice -19 tee f", "ionice -c2 -n 7 tee f", "nohup tee f", "setsid -w tee f", "command tee f",
			"command -p tee f", "/usr/bin/time -v -o log tee f", "sudo nice ionice -c3 flock l time tee f",
		},
		"psql":    {"runuser -u postgres -- psql db", "time psql"},
		"runuser": {"runuser -l www"},
		"": {
			"flock 9", "flock l", "flock l -c date", "flock l -c 'tee f' <g", "flock l cat f >g",
			"flock tee date", "runuser www tee f", "runuser -u www date", "runuser -u www", "nice",
			"ionice -p 1", "nohup tee f &", "setsid date", "command -V tee f", "time", "time cat f >g",
			"time tee f <g", "a | time tee f",
		},
	})
}

func TestShellAtTheEndOfAnyProgramIsExamined(t *testing.T) {
	checkPrograms(t, map[string][]string{
		"cat": {
			"docker exec -i web sh -c 'cat >f'", "kubectl exec -i web -- /bin/bash -c 'cat >f'",
			"chroot /srv bash -euo pipefail -c 'cat >f'", "/opt/bin/enter bash -lc 'cat >f'",
			"$SUDO sh -c 'cat >f'", "sudo --unknown sh -c 'cat >f'", "bash enter.sh sh -c 'cat >f'",
		},
		"": {
			"docker exec web sh -c 'cat f'", "docker exec -i web sh -c 'cat >f' <g", "a | b sh -c 'cat >f'",
			"docker exec web sh -nc 'cat >f'", "docker exec web python3 -c patch", "grep -c 'tee f'",
			"echo sh -c 'cat >f'", "docker exec web sh -c 'a | tee f'", "a sh -c", "a sh b -c 'tee f'",
		},
	})
}

func TestArgumentThatNamesTheInputCountsForAnyProgram(t *testing.T) {
	checkPrograms(t, map[string][]string{
		"psql":   {"psql -f /dev/stdin", "cd d && psql -e --file=/dev/stdin", "psql -e -f/dev/stdin"},
		"import": {"./import /dev/stdin", `sudo /opt/app/import --from "/dev/stdin" | wc`},
		"cp":     {"cp -L /dev/stdin f"},
		"sh":     {`sh -c 'cat "$1" >f' sh /dev/stdin`},
		"source": {"source /dev/stdin"},

		"a program": {"$IMPORT /dev/stdin"},
		"": {
			"ls -l /dev/stdin", "sudo ls /dev/stdin", "timeout 5 /bin/ls /dev/stdin", "test -p /dev/stdin",
			"[ -t /dev/stdin ]", "[[ -p /dev/stdin ]]", "stat /dev/stdin", "readlink -f /dev/stdin",
			"echo /dev/stdin", "sh -c 'ls /dev/stdin'", "flock l -c 'ls /dev/stdin'",
			"runuser -u www -- ls /dev/stdin", "a | psql -f /dev/stdin", "psql -f /dev/stdin <g",
			"a /dev/stdin <<END\nb\nEND", "a /mnt/dev/stdin", "logger 'read from /dev/stdin'",
		},
	})
}

func TestAssignedSubstitutionIsExamined(t *testing.T) {
	checkPrograms(t, map[string][]string{
		"cat": {
			"KEY=$(cat)", `KEY="$(cat)"; a`, "KEY=`cat`", `export KEY="$(cat)"`, "KEY=$(cat) a",
			`A=1 KEY="Bearer $(cat | b)"`, "KEY=$(cat) >/dev/null", "A=$(B=$(cat); b)",
		},
		"jq": {"KEY=$(jq -r .key)"},
		"": {
			"KEY=$(cat f)", `KEY="$(a | cat)"`, "KEY='$(cat)'", "KEY=$(<f)", "KEY=$(cat <f)", "KEY=",
			"export KEY", "a | { KEY=$(cat); }", "exec <f; KEY=$(cat)", "KEY=$(mysql)", "KEY=$()",
		},
	})
}

func TestOnlyAFunctionThatHidesAProgramEndsTheSearch(t *testing.T) {
	checkPrograms(t, map[string][]string{
		"cat": {`log() { echo "$@"; }; cat >f`, "function die { exit 1; }; cat >f || die"},
		"": {
			"cat() { :; }; cat >f", "sudo() { :; }; sudo tee f", "sh() { :; }; sh -c 'tee f'",
			"save() { cat >f; }; a | save", "open() { exec <g; }; open; cat >f",
		},
	})
}

func TestOptionsOfPsqlAndZstdAreKnown(t *testing.T) {
	checkPrograms(t, map[string][]string{
		"psql": {"psql -v ON_ERROR_STOP=1 -qX1 db", "psql -A -t", "psql -f -", "cd d && psql -1f - db"},
		"xz":   {"xz -T 4 >f"},
		"zstd": {"zstd -T0 >f", "zstd -T >f"},
		"":     {"psql -f g", "psql -qAt -c a", "psql -qX db && echo up", "zstd -c -T g >f"},
	})
}

func TestOutputThatIsNotStoredNeedsNoInput(t *testing.T) {
	checkPrograms(t, map[string][]string{
		"": {
			"cat >/dev/null", "cat &>/dev/null", "{ cat >/dev/null; } >f", "cat >/dev/tcp/db/5432",
			`timeout 1 bash -c "cat >/dev/tcp/$HOST/$PORT" && echo open`,
		},
		"cat": {"cat >f 2>/dev/null", "{ cat >f; } >/dev/null", "cat >/dev/sdb", "cat >/dev/null.txt"},
	})
}

func TestOnlyTheCommandOfAShellIsExamined(t *testing.T) {
	for shell, want := range map[string]string{"/opt/bash": "tee", "/usr/bin/python3": "", "/bin/fish": ""} {
		if got := InCommand("tee f", shell); got != want {
			t.Errorf("with %s: got %q, want %q", shell, got, want)
		}
	}
}

func TestArgumentsAreLiteral(t *testing.T) {
	programs := map[string]string{ // by the arguments, separated by commas
		"tee,a b": "tee", "sudo,sh,-c,cat >f": "cat", "bash": "bash", "cat,>f": "", "echo,;,tee,f": "",
		"flock,l,-c,cat >f": "cat", "psql,-f,/dev/stdin": "psql", "ls,/dev/stdin": "",
	}
	for args, want := range programs {
		if got := InArgs(strings.Split(args, ",")); got != want {
			t.Errorf("InArgs(%q) = %q, want %q", args, got, want)
		}
	}
}

func TestLongCommandIsNotExamined(t *testing.T) {
	for size, want := range map[int]string{16 << 10: "tee", 16<<10 + 1: ""} {
		name := strings.Repeat("f", size-len("tee "))
		if got := InCommand("tee "+name, ""); got != want {
			t.Errorf("InCommand of %d bytes = %q, want %q", size, got, want)
		}
		if got := InArgs([]string{"tee", name}); got != want {
			t.Errorf("InArgs of %d bytes = %q, want %q", size, got, want)
		}
	}
}

// costlyCommands returns commands of about maxSize that are hard to examine, by name.
func costlyCommands() map[string]string {
	nest := func(before, after string) string {
		count := (maxSize - 1) / len(before+after)
		return strings.Repeat(before, count) + "a" + strings.Repeat(after, count)
	}

	shells := strings.Repeat("a;", maxSize/4)
	for {
		next := `sh -c "` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(shells) + `"`
		if len(next) > maxSize {
			break
		}
		shells = next
	}

	return map[string]string{
		"open parentheses": nest("(", ""),
		"subshells":        nest("( ", ")"),
		"arithmetic":       "$((" + nest("(", ")")[3:maxSize-4] + "))",
		"open arithmetic":  nest("$((", ""),
		"substitutions":    nest("$(", ")"),
		"defaults":         nest("${a:-", "}"),
		"groups":           nest("{ ", ";}"),
		"pipeline":         nest("a|", ""),
		"conditions":       nest("a&&", ""),
		"wrappers":         nest("env ", ""),
		"wrappers with --": nest("env -- ", ""),
		"shells as words":  "a " + nest("sh -o ", "")[6:],
		"assignments":      nest("a=$(", ")"),
		"statements":       nest("sh;", ""),
		"flags":            "tar " + nest("x", "")[4:],
		"nested shells":    shells,
	}
}

// BenchmarkInCommand reports the memory for stacks too, which is most of the cost.
func BenchmarkInCommand(b *testing.B) {
	commands := costlyCommands()
	commands["ordinary"] = "cd /opt/web && sudo -n systemctl reload nginx && curl -fsS localhost | jq .ok"

	for name, command := range commands {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				stackAfter(command)
			}
			b.ReportMetric(float64(stackAfter(command))/(1<<20), "MiB-stack")
		})
	}
}

// stackAfter examines command in a new goroutine, and returns the bytes of all stacks at that point.
func stackAfter(command string) uint64 {
	var stats runtime.MemStats
	done := make(chan struct{})
	go func() {
		defer close(done)
		InCommand(command, "")
		runtime.ReadMemStats(&stats)
	}()
	<-done
	return stats.StackInuse
}
