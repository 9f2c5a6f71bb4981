package app

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

func TestSlowInputIsRefusedBeforeTheRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		input, writer, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		defer input.Close()
		defer writer.Close()

		app := &App{Config: &cmdline.Config{Command: "cat >f"}, Screen: new(screen.Screen), Stdin: input}
		time.AfterFunc(900*time.Millisecond, func() { writer.WriteString("new\n") })
		fixture.CheckMatches(t, "the error", fmt.Sprint(app.checkIgnoredInput()), "nothing ran: …has data…")
	})
}

func TestOnlyCommandsThatEvidentlyStoreTheirInputAreRecognized(t *testing.T) {
	storing := []string{
		"cat >f", "cat>f", "cat > f", "cat >>f", "cat - >f", "/bin/cat >f 2>&1", "tee f", "tee -a f | wc -l",
		"sudo -n /usr/bin/tee /etc/f >/dev/null", "sudo sh -c 'cat >f'", "(cat >f)", "crontab -",
		"crontab -u www -; date", "install /dev/stdin f", "dd if=/dev/stdin of=f",
		"cd /opt && cat >f.new && mv f.new f", "test -d d || mkdir d; cat >d/f", "cd /\ncat >f\nwc <f",
		"cat >f && wc <f", "sudo -u www-data tee f", "crontab -u www-data -", "crontab - && wc <f",
		"if cd d; then cat\t>f; fi", "sudo -n -- sh -c cat >f", "#!/bin/sh\n\tcat >f\n", "cd d && (cat >f)",
	}
	others := []string{
		"uptime", "cat f", "cat f >g", "cat >&2", "zcat >f", "pgrep tomcat >f", "virt-cat >f", "tee",
		"ls /srv/committee f", "date | tee f", "date|tee f", "date | sudo tee f", "date |& tee f",
		"<g cat >f", "cat <<END >f\nx\nEND", "cat >f <<END\nx\nEND", "tee f <g", "crontab -l",
		"crontab -u www -l", "crontab -l | crontab -", "date | cp /dev/stdin f",
		"command -v tee >/dev/null", "exec > >(tee log); date", "journalctl -o cat >f",
		"sudo journalctl --output=cat >f", "grep tee f", `echo "use tee here"`, "# tee the log\ndate",
		"crontab --help", "which cat >/dev/null",
	}
	for _, command := range slices.Concat(storing, others) {
		got := storesInput(&cmdline.Config{Command: command})
		if want := slices.Contains(storing, command); got != want {
			t.Errorf("%q stores its input: %v, want %v", command, got, want)
		}
	}
}
