package devcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
)

// DefaultVersion is the Consul version that Binary builds if none is requested
// or installed. It is the oldest supported one: it is the quickest to build, so
// a first `go test` ends before its timeout on a busy machine, too.
const DefaultVersion = "1.8.7"

// module is the path of this package's module.
const module = "github.com/consulexec/consulexec"

// consulPackage is Consul's main package.
const consulPackage = "github.com/hashicorp/consul"

// Binary returns the absolute path of a Consul binary, from the first source
// that applies:
//
//   - $CONSUL_BINARY, a path or a name on the PATH
//   - $CONSUL_VERSION, such as "1.8.7", built from its module below tools/consul
//   - "consul" on the PATH
//   - [DefaultVersion], built
//
// A built binary is cached in os.UserCacheDir, below consulexec. A build takes
// some minutes; a line on standard error says so. Processes that need the same
// binary wait for one build. When ctx ends, Binary stops waiting or building
// and returns its cause.
func Binary(ctx context.Context) (string, error) {
	if path := os.Getenv("CONSUL_BINARY"); path != "" {
		path, err := exec.LookPath(path)
		if err != nil {
			return "", fmt.Errorf("CONSUL_BINARY: %w", err)
		}
		return filepath.Abs(path) // each agent runs in its own directory
	}
	version := strings.TrimPrefix(os.Getenv("CONSUL_VERSION"), "v")
	if version == "" {
		if path, err := exec.LookPath("consul"); err == nil {
			return filepath.Abs(path)
		}
		version = DefaultVersion
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", fmt.Errorf("no cache directory for a Consul binary, set CONSUL_BINARY: %w", err)
	}
	return cachedBinary(ctx, filepath.Join(cache, "consulexec"), version)
}

// cachedBinary returns the path of the version's binary in the cache directory.
// It builds the binary if it is missing.
func cachedBinary(ctx context.Context, cache, version string) (string, error) {
	name := "consul-" + version
	if runtime.GOOS == "windows" {
		name += ".exe"
	}
	path := filepath.Join(cache, name)
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}

	if err := os.MkdirAll(cache, 0o755); err != nil {
		return "", err
	}
	fmt.Fprintf(os.Stderr, "devcluster: Consul %s is built once, which takes some minutes\n", version)
	var lock *os.File
	var failure error
	err := poll(ctx, func() error {
		if lock, failure = tryLock(path + ".lock"); errors.Is(failure, errLocked) {
			return failure
		}
		return nil
	})
	if err := cmp.Or(err, failure); err != nil {
		return "", fmt.Errorf("wait for the build of Consul %s: %w", version, err)
	}
	defer lock.Close()
	if _, err := os.Stat(path); err == nil {
		return path, nil // another process built it meanwhile
	}

	output := path + ".new"
	os.Remove(output) // a process that died may have left a part
	if err := buildConsul(ctx, version, output); err != nil {
		return "", fmt.Errorf("build Consul %s: %w", version, err)
	}
	return path, os.Rename(output, path)
}

func buildConsul(ctx context.Context, version, output string) error {
	root, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", module).Output()
	if err != nil {
		return fmt.Errorf("look for the source of %s: %w; install Consul, or set CONSUL_BINARY to one", module, err)
	}
	source := filepath.Join(strings.TrimSpace(string(root)), "tools", "consul", version)
	if _, err := os.Stat(source); err != nil {
		return fmt.Errorf("tools/consul has no module for this version; set CONSUL_BINARY to test another one: %w", err)
	}
	cmd := exec.CommandContext(ctx, "go", "build", "-trimpath", "-ldflags=-s -w", "-o", output, consulPackage)
	cmd.Dir = source
	cmd.Env = append(os.Environ(), buildEnv()...)
	if log, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("go build in %s: %w\n%s", source, cmp.Or(context.Cause(ctx), err), log)
	}
	return nil
}

// buildEnv returns variables that keep the settings of the current build, such
// as a test's, out of Consul's.
func buildEnv() []string {
	env := []string{
		"CGO_ENABLED=0",
		"GOOS=" + runtime.GOOS,
		"GOARCH=" + runtime.GOARCH,
		"GOFLAGS=-mod=readonly",
		"GOWORK=off",
	}
	// GOTOOLCHAIN may name a Go release for this library's tests that is too
	// old for Consul.
	if strings.HasPrefix(os.Getenv("GOTOOLCHAIN"), "go") {
		env = append(env, "GOTOOLCHAIN=auto")
	}
	return env
}

// version is the part of a Consul version that affects the configuration.
type version struct{ major, minor int }

func (v version) atLeast(major, minor int) bool {
	return v.major > major || v.major == major && v.minor >= minor
}

// binaryVersion runs the binary to get its version.
func binaryVersion(ctx context.Context, path string) (v version, err error) {
	out, err := exec.CommandContext(ctx, path, "version").Output()
	if err == nil {
		_, err = fmt.Sscanf(string(out), "Consul v%d.%d", &v.major, &v.minor)
	}
	if err != nil {
		return v, fmt.Errorf("%s version: output %q: %w", path, out, err)
	}
	return v, nil
}
