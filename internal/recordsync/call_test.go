package recordsync

import (
	"testing"

	"github.com/consulexec/consulexec/internal/settings"
)

// The checksum in a record covers the command as New has prepared it, so all releases must do that alike.
func TestPayloadOfACommandWithADashIsAsReleased(t *testing.T) {
	cfg := settings.Default("-x")
	if errs := cfg.Complete(); errs != nil {
		t.Fatal(errs)
	}

	const want = `{"Command":"IC14","Shell":""}`
	if got := string(payloadOf(cfg)); got != want {
		t.Errorf("got the payload %s, want %s", got, want)
	}
}

// The nodes receive such a script without a space before it, but the checksum covers one.
func TestPayloadOfAScriptWithASignIsAsReleased(t *testing.T) {
	payloads := map[string]string{
		"-x": `{"Command":"IC14","Shell":""}`,
		"+x": `{"Command":"ICt4","Shell":""}`,
	}
	for script, want := range payloads {
		cfg := settings.Default(script)
		cfg.Spec.AsScript = true
		if errs := cfg.Complete(); errs != nil {
			t.Fatal(errs)
		}

		if got := string(payloadOf(cfg)); got != want {
			t.Errorf("the script %q has the payload %s, want %s", script, got, want)
		}
	}
}
