package cmdline

import (
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strings"
)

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
