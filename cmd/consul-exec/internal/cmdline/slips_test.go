package cmdline

import (
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

func TestLostDashesAreRefused(t *testing.T) {
	checkRefusals(t, map[string]string{
		"nodes=web-1 systemctl restart web": `"nodes" looks like a flag…write -nodes=web-1;…put --`,

		"-verbose service-name=web x": "write -service-name=web;",
		"A=1 B=2 nodes=web-[1-2] x":   "write -nodes='web-[1-2]';",
		"batches=1 nodes=web-1 x":     "write -batches=1;",
		"nodes=web-1 -dry-run x":      "write -nodes=web-1;",
		"nodes= x":                    "write -nodes=NAMES;",
		"service=web x":               "write -service=web;",
		"-shell=false nodes=a x":      "write -nodes=a;",
		"-list nodes=a":               "write -nodes=a;",
		"token=secret x":              "write -token=TOKEN;",
		"env=A=secret x":              "write -env=NAME=VALUE;",
		"dry-run x":                   "write -dry-run;",
		"A=1 without-down x":          "write -without-down;",
		"nodes web-1 x":               "write -nodes=NAMES;",
		"stop deploy-57":              "write -stop=ID;",
		"list":                        "write -list;",
		"- nodes=web-1 x":             "write -nodes=web-1;",
		"- nodes web-1 x":             "write -nodes=NAMES;",
		"- dry-run x":                 "write -dry-run;",

		"\u2013nodes=web-1 x":  "\"\u2013nodes\" begins with a typographic dash…put --",
		"\u2014token=secret x": "typographic dash",
		"\u2212 <script":       "typographic dash",
		"- \u2013nodes=web-1":  "typographic dash",
		"dry\u2011run x":       "write -dry-run;",
		"x \u2013nodes=web-1":  "-nodes after the command",

		"- -dryrun":           "-dry-run after the command",
		"x -service_name=web": "-service-name after the command",
	})

	for _, command := range []string{"node=^web-1$ echo $nodename", "node=a|b x", "node=a; x"} {
		fixture.CheckContains(t, "the error for "+command, refusal(command), "write -node=")
	}

	for _, args := range [][]string{{"nodes=web-1 a && b"}, {" -nodes=web-1", "x"}, {"nodes=web-1", "a; b"}} {
		fixture.CheckContains(t, "the error", refusal(args...), "write -nodes=web-1;")
	}
}

func TestOtherSpellingsOfALostDashAreRefused(t *testing.T) {
	corrections := map[string]string{
		"Nodes=web-1":     "-nodes=web-1",
		"Nodes web-1":     "-nodes=NAMES",
		"service_name=db": "-service-name=db",
		"Service-Name=db": "-service-name=db",
		"SERVICE-NAME=db": "-service-name=db",
		"serviceName=db":  "-service-name=db",
		"servicename=db":  "-service-name=db",
		"Max_Nodes=1":     "-max-nodes=1",
		"dry_run":         "-dry-run",
		"Token=secret":    "-token=TOKEN",
		"Env=A=secret":    "-env=NAME=VALUE",
	}
	for slip, correction := range corrections {
		want := "without its dash: write " + correction + ";"
		command := slip + " uptime"

		for _, before := range []string{"", "A=1 NODES=3 ", "- ", "-shell=false "} {
			checkRefusals(t, map[string]string{before + command: want})
		}
		fixture.CheckContains(t, "the error for the one word "+command, refusal(command), want)
		checkRefusals(t, map[string]string{"uptime -" + slip: "after the command"})

		if got := refusal("--", command); got != "" {
			t.Errorf("-- %s: error %q, want none", command, got)
		}
	}

	checkRefusals(t, map[string]string{
		"Service web x":       `"Service" looks like a flag`,
		"x -NODES=a":          "-nodes after the command",
		"x --Nodes=a":         "-nodes after the command",
		"x --service_name=db": "-service-name after the command",
		"x -DryRun":           "-dry-run after the command",
		"x --dryrun=true":     "-dry-run after the command",
		"x --Nodes a":         "-nodes after the command",
		"x --servicename db":  "-service-name after the command",
		"x -Exclude a":        "-exclude after the command",
		"x -WithoutServers":   "-without-servers after the command",
		"x -Batches 1":        "-batches after the command",
		"x -Id=a":             "-id after the command",
	})
}

func TestEveryFlagWithoutItsDashIsRefusedUnlessItFollowsDoubleDash(t *testing.T) {
	for name := range sampleFlags(t) {
		fixture.CheckContains(t, "the error for "+name, refusal(name+"=1", "x"), "without its dash")
		if got := refusal("--", name+"=1", "x"); got != "" {
			t.Errorf("-- %s=1 x: error %q, want none", name, got)
		}
	}
}

func TestValueAfterABooleanFlagIsRefused(t *testing.T) {
	checkRefusals(t, map[string]string{
		"-live true ./deploy":           `"true" looks like a value for -live…-live=false…--`,
		"-nodes a --dry-run false x":    `"false" looks like a value for -dry-run`,
		"-shell false ls /srv":          "-shell=false",
		"-kill-on-cancel yes ./deploy":  `"yes" looks like a value for -kill-on-cancel`,
		"-without-down true - argument": `"true" looks like a value for -without-down`,
		"-live true -nodes=a ./deploy":  `"true" looks like a value for -live`,
	})

	for _, f := range Flags() {
		if !f.NeedsValue() {
			got := refusal("-"+f.Name, "true", "./deploy")
			fixture.CheckContains(t, "the error for -"+f.Name, got, "looks like a value for -"+f.Name)
		}
	}

	for _, args := range []string{
		"true x", "-live true", "-live -- true x", "-live=true true x", "-live -nodes a true x",
	} {
		if got := refusal(strings.Fields(args)...); got != "" {
			t.Errorf("%s: error %q, want none", args, got)
		}
	}
}

func TestCommandsThatResembleFlagsRun(t *testing.T) {
	commands := []string{
		"service nginx restart", "env", "env node=1 x", "id", "id -u", "wait", "node app.js", "FOO=1 x",
		"dir", "dir /srv",
		"NODES=1 x", "make format=pdf", "systemctl status nginx", "echo \u2013 x",

		"NODES=3 make", "SERVICE_NAME=db make", "_id=1 x", "date -Id", "pwsh -Version",
		"ls -iD", "Start-Process x -Wait -Verbose",

		"aws s3 sync --dryrun",
		"git --version", "java -version", "rsync --verbose", "tail --lines=5 log", "tail --lines 5 log",
		"logger --stderr hi", "curl --stderr - url",
		"git log --format=%H", "dpkg --status nginx", "journalctl --follow", "tail --follow=name log",
	}
	for _, command := range commands {
		for _, args := range [][]string{strings.Fields(command), {command}} {
			cfg, err := Parse(args, nil)
			if err != nil || cfg.Command != command {
				t.Errorf("%q: command %q, error %v; want %q", args, cfg.Command, err, command)
			}
		}
	}

	for _, args := range [][]string{
		{"id=$(id -u); export id"}, {"status=0; exit ${status}"}, {"lines=1; echo $((lines-1))"},
		{"out=$(git status 2>&1) || x"}, {`A="a list b" x`},
		{"Nodes=3; echo $Nodes"}, {"service_name=db; restart ${service_name}"}, {"Id=$(id -u) x"},
		{"-", "Stop"}, {"-", "NODES=3"},
		{"-", "stop"}, {"-", "--verbose"}, {"--", "status", "x"},
	} {
		if _, err := Parse(args, strings.NewReader("script")); err != nil {
			t.Errorf("%q: error %q, want none", args, err)
		}
	}
}

func TestOtherSpellingsOfCommandOptionsAreRefused(t *testing.T) {
	for _, option := range []string{
		"-verbose", "-lines", "-format=json", "-status=a", "-follow", "--dry-run", "--nodes=a", "--list",
	} {
		got := refusal("x", "--version", option)
		fixture.CheckContains(t, "the error for "+option, got, "after the command")
	}
}
