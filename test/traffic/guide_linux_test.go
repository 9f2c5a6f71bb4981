//go:build long

package traffic

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// guideBlock returns the guide's first block that contains substring.
func guideBlock(t *testing.T, substring string) string {
	t.Helper()
	return testutil.DocBlock(t, "docs/rolling-deploys.md", substring)
}

// replace takes pairs of an old and a new text. It fails the test if block lacks an old one.
func replace(t *testing.T, block string, pairs ...string) string {
	t.Helper()

	for pair := range slices.Chunk(pairs, 2) {
		if !strings.Contains(block, pair[0]) {
			t.Fatalf("want %q in this block:\n%s", pair[0], block)
		}
		block = strings.ReplaceAll(block, pair[0], pair[1])
	}
	return block
}

// replaceTimes is like replace, but changes nothing with -guide-times.
func replaceTimes(t *testing.T, block string, pairs ...string) string {
	t.Helper()

	if *guideTimes {
		return block
	}
	return replace(t, block, pairs...)
}

// removeLines removes the lines that contain one of the substrings. It fails the test if one is in none.
func removeLines(t *testing.T, block string, substrings ...string) string {
	t.Helper()

	lines := strings.Split(block, "\n")
	for _, substring := range substrings {
		matches := func(line string) bool { return strings.Contains(line, substring) }
		if !slices.ContainsFunc(lines, matches) {
			t.Fatalf("want %q in this block:\n%s", substring, block)
		}
		lines = slices.DeleteFunc(lines, matches)
	}
	return strings.Join(lines, "\n")
}

func serviceDefinition(t *testing.T, port int, token string) string {
	block := replace(t, guideBlock(t, "service {"),
		"8080", fmt.Sprint(port),
		"check {", fmt.Sprintf("token = %q\ncheck {", token))

	// Keep the check's default timeout, because each wait for health lasts at least that long.
	return replaceTimes(t, block, `interval = "10s"`, `interval = "1s"`)
}

// scriptBlock returns commands that write deploy.sh. Its command hook calls [trial.ServeHTTP].
func scriptBlock(t *testing.T) string {
	block := replace(t, testutil.WriteDeployFile(t, "deploy.sh"),
		"/etc/consul.d", "$NODE_DIR",
		"/opt/web", "$NODE_DIR",
		"8080", "$WEB_PORT",
		"\nsync ", "\n", // it would wait for the files of all other tests
		"sudo -n /usr/bin/systemctl reset-failed web", "true",
		"sudo -n /usr/bin/systemctl restart web", "hook restart")
	return replaceTimes(t, block,
		"sleep 20", "hook drain",
		"--retry 30", "--retry 120",
		"--max-time 5 --retry-max-time 30", "$(hook start)",
		"' EXIT", "; hook rejoin' EXIT")
}

func ciStep(t *testing.T) string {
	return replaceTimes(t, testutil.ReadDoc(t, "examples/deploy/step.sh"),
		"-min-healthy-time=30s", "-min-healthy-time=1ms",
		"-healthy-deadline=30s", "-healthy-deadline=2m")
}

// haproxyConfig leaves out the options that would hide a deploy's faults.
func haproxyConfig(t *testing.T, port, dnsPort int) string {
	block := removeLines(t, guideBlock(t, "server-template"), "option httpchk", "option redispatch")
	block = replace(t, block,
		"bind :80", "bind "+address(port),
		"127.0.0.1:8600", address(dnsPort))
	return replaceTimes(t, block,
		"connect 5s", "connect 2m",
		"client 30s", "client 2m",
		"server 30s", "server 2m")
}
