package rollout

import (
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/checks"
)

func TestNotesOfASilentCheckPrecedeTheGuessThatItHasNotRun(t *testing.T) {
	tests := []struct{ notes, context, wantPrefix string }{
		{wantPrefix: "it has not run yet"},
		{notes: "the disk is full", wantPrefix: "the disk is full; it has not run yet"},
		{notes: "ask ops", context: "service db", wantPrefix: "service db: ask ops; it has not run yet"},
	}
	for _, test := range tests {
		check := checks.Check{CheckID: "disk", Type: "script", Status: "critical", Notes: test.notes}

		if got := describe(check, test.context).Output; !strings.HasPrefix(got, test.wantPrefix) {
			t.Errorf("the output is %q, want it to begin with %q", got, test.wantPrefix)
		}
	}
}

func TestQuotedCheckHidesTheSecretsOfURLs(t *testing.T) {
	tests := []struct{ name, text, want string }{
		{
			name: "a response",
			text: "HTTP GET http://monitor:hunter2@db:8080/health?key=abc: 503 Unavailable Output: wait",
			want: "HTTP GET http://***@db:8080/health?***: 503 Unavailable Output: wait",
		},
		{
			name: "no response",
			text: `Get "https://monitor:***@[::1]:8443/health?key=abc&x=1": dial tcp: connection refused`,
			want: `Get "https://***@[::1]:8443/health?***": dial tcp: connection refused`,
		},
		{name: "a token as the user", text: "http://token@db/", want: "http://***@db/"},
		{name: "@ in a password", text: "http://monitor:p@ss@db/a@b", want: "http://***@db/a@b"},
		{name: "@ in a query", text: "http://db?user=a@b&key=abc", want: "http://db?***"},
		{
			name: "a bare path",
			text: `Get "/loop?key=abc": stopped after 10 redirects`,
			want: `Get "/loop?***": stopped after 10 redirects`,
		},
		{name: "quotes in a query", text: `http://db/?q={"key":'abc'}&x=1: 503`, want: "http://db/?***: 503"},
		{name: "a URL in a query", text: "http://db/?to=http://a:b@c/?d=e f", want: "http://db/?*** f"},
		{
			name: "several URLs",
			text: "postgres://a:b@db/app?password=c\n(see http://d:e@wiki/db?key=f).",
			want: "postgres://***@db/app?***\n(see http://***@wiki/db?***).",
		},
		{name: "minified JSON", text: `{"url":"http://db/?key=abc","up":0}`, want: `{"url":"http://db/?***`},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			wantEqual(t, "the output", describe(checks.Check{Output: test.text}, "").Output, test.want)
			wantEqual(t, "the notes", describe(checks.Check{Notes: test.text}, "").Output, test.want)
		})
	}
}

func TestQuotedCheckKeepsOtherText(t *testing.T) {
	for _, text := range []string{
		"HTTP GET http://127.0.0.1:8080/health: 503 Service Unavailable Output: starting",
		"is /var/lib/db mounted? Ask ops@example.com",
		"did you create /var/lib/db?",
		`{"url":"http://db","owner":"ops@example.com","hint":"full?","up":0}`,
	} {
		wantEqual(t, "the output", describe(checks.Check{Output: text}, "").Output, text)
	}
}

// A wait describes each unhealthy node after each poll. Consul keeps 4 KB of a response.
func BenchmarkDescribe(b *testing.B) {
	const head = "HTTP GET http://monitor:hunter2@127.0.0.1:8080/health?key=abc: 503 Unavailable Output: "
	bodies := map[string]string{
		"short":   "starting",
		"HTML":    strings.Repeat(`<p>See <a href="/status/db">the status</a>.</p>`+"\n", 85),
		"slashes": strings.Repeat("/", 4096) + "?",
	}
	for name, body := range bodies {
		b.Run(name, func(b *testing.B) {
			check := checks.Check{Output: head + body}
			for b.Loop() {
				describe(check, "")
			}
		})
	}
}
