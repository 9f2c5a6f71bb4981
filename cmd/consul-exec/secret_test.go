package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

const (
	secretPart     = "0d2f6c1e7a44" // in each of the secrets below
	misplacedToken = "6b1a5bd0-6f1c-4e0e-9b53-" + secretPart
	misplacedKey   = "-----BEGIN PRIVATE KEY-----\n" + secretPart + "\n-----END PRIVATE KEY-----"
)

// checkHidesSecret checks that the program refuses a call for the named setting, and prints no secret.
func checkHidesSecret(t *testing.T, setting string, variables []string, args ...string) {
	t.Helper()

	cmd := newCommand(t, fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0)).URL, args...)
	cmd.Env = append(cmd.Env, variables...)
	cmd.Dir = t.TempDir()

	got := checkOutcome(t, cmd, outcome{status: 1, stderr: "…" + setting + " wants a path……"})
	fixture.CheckOmits(t, setting, got.stdout+got.stderr, secretPart)
}

func TestSecretInAFlagForAPathIsNotPrinted(t *testing.T) {
	t.Parallel()

	for _, f := range cmdline.Flags() {
		if !f.IsPath() && f.Value != "PATH" && f.Name != "shell" {
			continue
		}
		flag := "-" + f.Name
		checkHidesSecret(t, flag, nil, "-verbose", "-format=json", flag+"="+misplacedKey, "x")
		if f.Name != "output-dir" && f.Name != "failed-file" {
			checkHidesSecret(t, flag, nil, flag+"="+misplacedToken, "x")
		}
	}

	checkHidesSecret(t, "-env-file", nil, "-env-file=PASSWORD="+secretPart, "x")
	checkHidesSecret(t, "-ca-file", nil, "-ca-file="+strings.Repeat(misplacedKey, 100), "x")
	checkHidesSecret(t, "-token-file", nil, "-token-file=a", "-token-file", misplacedToken, "x")
	checkHidesSecret(t, "-client-key", nil, strings.Fields("-client-key "+misplacedKey+" x")...)
}

func TestSecretInAVariableForAPathIsNotPrinted(t *testing.T) {
	t.Parallel()

	for _, name := range []string{
		"CONSUL_HTTP_TOKEN_FILE", "CONSUL_CACERT", "CONSUL_CAPATH", "CONSUL_CLIENT_CERT", "CONSUL_CLIENT_KEY",
	} {
		checkHidesSecret(t, name, []string{name + "=" + misplacedKey}, "-verbose", "-format=json", "x")
		checkHidesSecret(t, name, []string{name + "=" + misplacedToken}, "-list")
	}
}

func TestPathsMayLookLikeTokens(t *testing.T) {
	t.Parallel()
	const input, output = misplacedToken, "7712e34c899aba3b8ece52d62bee63aac020c0e9"

	cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "up", 0))
	cmd := newCommand(t, cluster.URL, "-nodes-file="+input, "-output-dir="+output, "x")
	cmd.Dir = t.TempDir()
	if err := os.WriteFile(filepath.Join(cmd.Dir, input), []byte("a\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	checkOutcome(t, cmd, outcome{stdout: fixture.AnyText})
	saved := fixture.ReadFile(t, filepath.Join(cmd.Dir, output, "a.stdout"))
	fixture.CheckMatches(t, "the output", saved, "up")
}
