package cmdline

import (
	"os/user"
	"path/filepath"
	"slices"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

func setHome(t *testing.T, dir string) {
	t.Setenv("HOME", dir)
	t.Setenv("USERPROFILE", dir) // for Windows
}

func TestEveryPathMayBeginWithTheHomeDirectory(t *testing.T) {
	home, file := filepath.Split(fixture.TempFile(t, "a=1\n"))
	home = filepath.Clean(home)
	setHome(t, home)

	for name := range sampleFlags(t) {
		if placeholder := FlagNamed(name).Value; placeholder != "FILE" && placeholder != "DIR" {
			continue
		}

		cfg, err := Parse([]string{"-" + name + "=~/" + file, "x"}, nil)
		tls := cfg.Consul.TLSConfig
		paths := []string{
			cfg.OutputDir, cfg.FailedFile, cfg.Consul.TokenFile, tls.CAFile, tls.CAPath, tls.CertFile,
			tls.KeyFile,
		}
		isRead := len(cfg.Options)+len(cfg.Nodes) > 0
		if err != nil || (!isRead && !slices.Contains(paths, home+"/"+file)) {
			t.Errorf("-%s: paths %q, error %v; want the file in %s", name, paths, err, home)
		}
	}

	consul := ParseConnection([]string{"-http-addr=unix://~/socket", "-token-file=~/token"}).Consul
	if consul.Address != "unix://"+home+"/socket" || consul.TokenFile != home+"/token" {
		t.Errorf("completion uses %s and %s, want paths in %s", consul.Address, consul.TokenFile, home)
	}
}

func TestOnlyALeadingTildeIsExpanded(t *testing.T) {
	setHome(t, "/home/me")
	paths := map[string]string{"~": "/home/me", "~/": "/home/me/", "./~/a": "./~/a", "a~": "a~"}
	if me, err := user.Current(); err == nil && filepath.Base(me.Username) == me.Username {
		paths["~"+me.Username+"/a"] = me.HomeDir + "/a"
	}

	for path, want := range paths {
		if got, err := expandHome(path); got != want {
			t.Errorf("expandHome(%q) = %q, %v; want %q", path, got, err, want)
		}
	}
}

func TestTildeThatCannotBeExpandedIsRefused(t *testing.T) {
	setHome(t, "")
	checkRefusals(t, map[string]string{
		"-output-dir=~/logs x":        "-output-dir: can't expand ~:",
		"-failed-file=~no-such/log x": "-failed-file: can't expand ~no-such:…write ./~no-such/log",
		"-shell=~/bin/zsh x":          "-shell:…absolute path of a shell on the nodes",
	})
}
