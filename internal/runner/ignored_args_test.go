package runner

import (
	"slices"
	"testing"
)

func TestCommandThatUsesItsArgumentsIsAccepted(t *testing.T) {
	commands := []string{
		`crontab`,
		`./run`,
		"\tcrontab\n",
		`/opt/node@20/1.2~rc1/10:00`,
		`/opt/büro/清理`,

		`exec "$@"`,
		`echo $*`,
		`echo "it's $1"`,
		`echo "${1:-none}"`,
		`echo "${10}"`,
		`echo "${@:2}"`,
		`echo ${#1}`,
		`echo $#`,
		`echo "${!#}"`,
		`i=2; echo "${!i}"`,
		`echo "\\$1"`,
		`echo a#$1`,
		`echo \' $1 \'`,
		"# it's first\necho $1 # that's it",
		`echo ${(q)1}`,
		`echo $=1`,
		`echo $argv`,
		`cd "$(dirname "$0")" && echo "it's $1" 'a'`,
		`echo "${BASH_ARGV[0]}"`,
		`sh -c 'rm -r "/srv/$1"' sh "$@"`,

		// A "#" that begins no comment.
		`while read -r l; do echo ${l%% #*}; done <"$1"`,
		`while read -r l; do echo ${l%%;#*} ${l//[ #]/}; done <"$1"`,
		`while read -r l; do echo ${x:-${y:-${l%% #*}}}; done <"$1"`,
		`while read -r l; do echo ${l%%\} #*}; done <"$1"`,
		`while read -r l; do echo "${l%%" #"*}"; done <"$1"`,
		`while read -r l; do echo "${l//"'"/}"; done <"$1"; echo 'done'`,
		`while read -r l; do [[ $l =~ ^( #|$) ]] || echo $l; done <"$1"`,
		`while read -r l; do [[ $l == *@( #|x)* ]] || echo $l; done <"$1"`,
		"echo a\\\n#b $1",

		// An apostrophe in a comment that directly follows an operator.
		"(# don't\necho $1) # isn't",
		"true &&# don't\necho $1 # isn't",

		`for a do echo "$a"; done`,
		`for a; do echo "$a"; done`,
		"for a\ndo echo \"$a\"; done",
		"for a # each\ndo echo \"$a\"; done",
		`while getopts v: o; do :; done`,

		`cd /srv && . ./deploy.sh`,
		`. ./deploy.sh 2>&1`,
		`. ./deploy.sh 2>&1 | tee log`,
		`. ./deploy.sh || exit 1`,
		`. ./deploy.sh; exit $?`,
		"source ./deploy.sh\n# the end\n",
		`(cd /srv && . ./deploy.sh)`,
		`if [ -f deploy.sh ]; then . ./deploy.sh; fi`,
		`if . ./deploy.sh; then echo ok; fi`,
		`if false; then :; else ! time A=1 . ./deploy.sh; fi`,
		`for f in *.sh; do . "$f"; done`,
		`. ./deploy.sh && echo done`,
		`. '/opt/my app/deploy.sh'`,
		`. ./envoy/reload.sh && echo done`,
		`. ./activate-release.sh && echo done`,
		`. ~/.local/bin/deploy.sh && echo done`,
		". ./env.sh\n# the end",
		`if false; then :; elif command . ./deploy.sh; then :; fi`,
		`until builtin source ./deploy.sh; do :; done`,
		`select a; do echo "$a"; done`,
		`. "/etc/app/$1.conf"; deploy`,
		`: "$@"; . /etc/app/deploy.sh; echo done`,
		"set -e\n. /etc/profile\n. ./deploy.sh\necho done",
		". /etc/app/deploy.sh\n",
		`eval "$DEPLOY" && echo done`,
		`eval "$(cat deploy.sh)"`,

		// Here the check cannot tell what the quotes mean.
		`trap 'rm -f "$1"' EXIT; make`,
		`trap "echo \"done\" \$1" EXIT; make`,
		`eval 'echo "$1"'`,
		`eval 'echo "$1"'; date`,
		`echo "$(a "$(grep " #" "$1")")"`,
		`echo "$(grep " #" "$1")"`,
		"echo \"`grep \" #\" \"$1\"`\"",
		`echo $'it\'s' $1 $'it\'s'`,
		"cat <<E\n'$1'\nE",

		"#!/bin/sh\ncrontab",
	}
	for _, command := range commands {
		if spec := (Spec{Command: command, Args: []string{"a"}}); spec.IgnoresArgs() {
			t.Errorf("%s: counts as ignoring its arguments, want it to be accepted", command)
		}
	}
}

func TestCommandThatIgnoresItsArgumentsIsFound(t *testing.T) {
	commands := []string{
		`rm -f`,
		`sudo crontab`,
		`cd /srv && deploy`,
		`/opt/my app/run`,
		`'/opt/my app/run'`,
		`~/bin/deploy`,
		`$HOME/bin/deploy`,
		`true;`,
		`A=1`,
		`-i`,
		"date\ncrontab\n",

		`sh -c 'rm -r "/srv/$1"'`,
		`grep -v "^$" | awk '{print $1}'`,
		`echo "\$1" \$1`,
		`crontab # $1`,
		`echo $0 $$ $? ${#HOME}`,
		`echo "$(date)"`,
		`echo ${l%% #*} "${l%% #*}" # $1`,
		`cd "${DIR:-${HOME}}" && awk '{print $1}'`,
		`cd "$(dirname "$0")" && sh -c 'rm -r "/srv/$1"'`,
		`sh -c "rm -r /srv/\$1"`,
		`redis-cli eval 'x $1'`,
		`echo "Waiting for db; please hold" && deploy`,
		`python3 -c "import sys; print(sys.argv)"`,

		`. /etc/default/app; crontab`,
		`. /dev/null; crontab`,
		`. "$HOME/.bashrc" && crontab`,
		". ./env.sh\n. ./profile\ncrontab",
		`cd /srv && source bin/activate && python app.py`,
		`eval "$(ssh-agent)"; git pull`,
		`trap 'echo failed' EXIT; sh -c 'deploy $1'`,
		`find . -delete`,
		`for i in 1 2; do curl; done`,
	}
	for _, command := range commands {
		if spec := (Spec{Command: command, Args: []string{"a"}}); !spec.IgnoresArgs() {
			t.Errorf("%s: is accepted, want it to count as ignoring its arguments", command)
		}
		if spec := (Spec{Command: command}); spec.IgnoresArgs() {
			t.Errorf("%s: counts as ignoring arguments, although it has none", command)
		}
	}
}

func TestArgumentsAreCheckedOnlyForKnownShells(t *testing.T) {
	commands := []string{"crontab", "rm -f", "rm $argv"}
	wantIgnoring := map[string][]string{
		"":                    {"rm -f"},
		"/bin/ksh93":          {"rm -f"},
		"zsh-5.9":             {"rm -f"},
		`C:\Git\bin\bash.exe`: {"rm -f"},
		"fish":                {"crontab", "rm -f"},
		"/bin/tcsh":           {"crontab", "rm -f"},
		"python3":             nil,
		"/opt/dispatch":       nil,
	}
	for shell, want := range wantIgnoring {
		var got []string
		for _, command := range commands {
			if spec := (Spec{Command: command, Shell: shell, Args: []string{"a"}}); spec.IgnoresArgs() {
				got = append(got, command)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("with the shell %q, %q ignore their arguments, want %q", shell, got, want)
		}
	}
}
