package cmdline

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strings"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/secret"
)

// hasSecretForPath reports whether the flag wants a path, but value cannot serve as one, and may be a
// secret that no error must quote.
func (f Flag) hasSecretForPath(value string) bool {
	switch {
	case f.isRemotePath:
		return secret.IsLikely(value) && !strings.HasPrefix(value, "/")
	case f.isOutput:
		return secret.IsContent(value) && !exists(value) // a new directory may well be named by a UUID
	default:
		return f.IsPath() && secret.IsLikely(value) && !exists(value)
	}
}

func exists(path string) bool {
	path, err := expandHome(path)
	if err != nil {
		return false
	}
	_, err = os.Lstat(path)
	return err == nil
}

// secretForPathError returns the error for the named flag if hasSecretForPath is true.
func secretForPathError(name string) error {
	problem := fmt.Sprintf("-%s wants a path, but its value looks like a secret", name)
	if f := FlagNamed(name); f.isRemotePath || f.isOutput {
		return errors.New(problem)
	}
	return errors.New(problem + ", and names no file: save the secret in a file, and give its path")
}

// expandHome replaces ~ or ~user at the start of a local path with the home directory. Shells do
// this at the start of a word, but not after the "=" of a flag.
func expandHome(path string) (string, error) {
	if !strings.HasPrefix(path, "~") {
		return path, nil
	}

	name, _, _ := strings.Cut(filepath.ToSlash(path[1:]), "/")
	home, err := homeOf(name)
	if err != nil {
		return "", fmt.Errorf("can't expand ~%s: %w; for a file of that name, write ./%s", name, err, path)
	}
	return home + path[1+len(name):], nil
}

// homeOf returns the home directory of the named user, or of the current user if name is empty.
func homeOf(name string) (string, error) {
	if name == "" {
		return os.UserHomeDir()
	}

	account, err := user.Lookup(name)
	if err != nil {
		return "", err
	}
	return account.HomeDir, nil
}

// setAddress applies -http-addr. If the address is the path of a Unix socket, a leading ~ in the
// path is expanded.
func (p *parser) setAddress(address string) error {
	const socketScheme = "unix://"

	p.addLocationFlag("http-addr", address)
	path, isSocket := strings.CutPrefix(address, socketScheme)
	if !isSocket {
		p.cfg.Consul.Address = address
		return nil
	}

	path, err := expandHome(path)
	if err != nil {
		return err
	}
	p.cfg.Consul.Address = socketScheme + path
	return nil
}
