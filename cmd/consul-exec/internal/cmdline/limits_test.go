package cmdline

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

func TestEndlessInputIsRefused(t *testing.T) {
	limits := map[string]string{
		"-": "32 MiB", "-stdin-file=- x": "32 MiB", "-nodes-file=- x": "16 MiB", "-env-file=- x": "4 MiB",
	}
	for line, limit := range limits {
		endless := rand.NewChaCha8([32]byte{})
		_, err := Parse(strings.Fields(line), endless)
		fixture.CheckMatches(t, line, fmt.Sprint(err), "…is too large: want at most "+limit)
	}
}

func TestLimitOfNamesCoversAllFlags(t *testing.T) {
	checkRefusals(t, map[string]string{
		"-nodes=a[1-60000] -nodes=b[1-60000] x":     "at most 100000 in total",
		"-exclude=a[1-60000] -exclude=b[1-60000] x": "at most 100000 in total",
	})
}

func TestErrorsShortenHugeValues(t *testing.T) {
	huge := strings.Repeat("é", 5000)
	for _, line := range []string{
		"-%s x", "-nodes=%s x", "-nodes-file=%s x", "-concurrency=%s x", "-id=a -id=%s x", "x %s*",
		"-output-dir=%s x", "-http-addr=%s x",
	} {
		got := refusal(strings.Fields(fmt.Sprintf(line, huge))...)
		if got == "" || len(got) > 1000 {
			t.Errorf("%s: the error has %d bytes, want 1 to 1000", line, len(got))
		}
	}
}
