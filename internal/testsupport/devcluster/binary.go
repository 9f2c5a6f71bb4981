package devcluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// DefaultVersion is the Consul version that Binary builds if none is requested.
// It is the oldest supported one and the quickest to build, so a first `go test`
// finishes before its timeout even on a busy machine.
const DefaultVersion = "1.8.7"

const (
	thisModule    = "github.com/consulexec/consulexec"
	consulPackage = "github.com/hashicorp/consul" // Consul's main package
)

// errNoClone says that this is a downloaded module, which lacks tools/consul.
var errNoClone = errors.New("only a clone can build Consul: set CONSUL_BINARY to one")

// Binary returns the absolute path of a Consul binary, from the first source that
// applies:
//
//   - $CONSUL_BINARY, a path or a name on the PATH
//   - $CONSUL_VERSION, such as "1.8.7", built from its module below tools/consul
//   - [DefaultVersion], built
//
// It ignores a "consul" that happens to be on the PATH, because nobody may have tested that version.
//
// A built binary is cached in os.UserCacheDir, below consulexec. A build takes a few
// minutes, and a line on standard error says so. Processes that need the same binary
// share one build. When ctx ends, Binary stops waiting or building and returns its
// cause.
func Binary(ctx context.Context) (string, error) {
	if name := os.Getenv("CONSUL_BINARY"); name != "" {
		path, err := exec.LookPath(name)
		if err != nil {
			return "", fmt.Errorf("CONSUL_BINARY: %w", err)
		}
		return filepath.Abs(path) // each agent runs in its own directory
	}

	version := strings.TrimPrefix(os.Getenv("CONSUL_VERSION"), "v")
	if version == "" {
		version = DefaultVersion
	}

	cache, err := os.UserCacheDir()
	if err != nil {
		return "", fmt.Errorf("no cache directory for a Consul binary, set CONSUL_BINARY: %w", err)
	}
	return cachedBinary(ctx, filepath.Join(cache, "consulexec"), version)
}

// cachedBinary returns the path of the version's binary in the cache directory. It
// builds the binary if it is missing.
func cachedBinary(ctx context.Context, cache, version string) (string, error) {
	path := filepath.Join(cache, "consul-"+version)
	if runtime.GOOS == "windows" {
		path += ".exe"
	}
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}

	if err := os.MkdirAll(cache, 0o755); err != nil {
		return "", err
	}
	fmt.Fprintf(os.Stderr, "devcluster: Consul %s is built once, which takes some minutes\n", version)

	lock, err := waitForLock(ctx, path+lockSuffix)
	if err != nil {
		return "", fmt.Errorf("wait for the build of Consul %s: %w", version, err)
	}
	defer lock.Close()
	if _, err := os.Stat(path); err == nil {
		return path, nil // another process built it meanwhile
	}

	// Build under another name, so that no process finds a partial binary.
	output := path + ".new"
	os.Remove(output) // left over if a process died while building
	if err := buildConsul(ctx, version, output); err != nil {
		return "", fmt.Errorf("build Consul %s: %w", version, err)
	}
	return path, os.Rename(output, path)
}

// waitForLock is like tryLock, but waits while another process holds the lock.
func waitForLock(ctx context.Context, name string) (*os.File, error) {
	var (
		lock    *os.File
		lockErr error
	)
	err := poll(ctx, func() error {
		lock, lockErr = tryLock(name)
		if errors.Is(lockErr, errLocked) {
			return lockErr
		}
		return nil // other errors are not worth retrying
	})
	if err != nil {
		return nil, err
	}
	return lock, lockErr
}

// buildConsul builds the module for a version below tools/consul into the file output.
func buildConsul(ctx context.Context, version, output string) error {
	root, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", thisModule).Output()
	if err != nil {
		return fmt.Errorf("look for the source of %s: %w; set CONSUL_BINARY to a Consul", thisModule, err)
	}
	source := filepath.Join(strings.TrimSpace(string(root)), "tools", "consul", version)
	if _, err := os.Stat(source); err != nil {
		if _, err := os.Stat(filepath.Dir(source)); err != nil {
			return errNoClone
		}
		return fmt.Errorf("tools/consul has no module for this version; "+
			"set CONSUL_BINARY to test another one: %w", err)
	}

	// The build would download the modules too, but only one at a time for each processor.
	if err := runGo(ctx, source, []string{"GOMAXPROCS=16"}, "list", "-deps", consulPackage); err != nil {
		return err
	}

	args := slices.Concat([]string{"build", "-o", output}, buildFlags(), []string{consulPackage})
	return runGo(ctx, source, nil, args...)
}

// runGo runs the go command in a module of Consul, with additional environment variables.
func runGo(ctx context.Context, source string, env []string, args ...string) error {
	var log strings.Builder
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = source
	cmd.Env = slices.Concat(os.Environ(), buildEnv(), env)
	cmd.Stderr = &log
	err := cmd.Run()
	if err == nil {
		return nil
	}

	if ctx.Err() != nil {
		err = context.Cause(ctx) // says more than "signal: killed"
	}
	return fmt.Errorf("go %s in %s: %w\n%s", args[0], source, err, &log)
}

// unusedDependencies are the largest parts of Consul that no test runs: the clients of cloud providers,
// by which agents can find each other, and the configuration of Envoy.
var unusedDependencies = []string{
	"github.com/Azure",
	"github.com/aws",
	"github.com/envoyproxy",
	"github.com/softlayer",
	"github.com/vmware",
	"google.golang.org/api",
	"k8s.io",
}

// buildFlags returns flags that make the build quicker, and the agents no slower. For each package, the
// last -gcflags that matches it counts.
func buildFlags() []string {
	linkerFlags := []string{
		"-s -w",
		"-checklinkname=0", // on macOS, the x/net of 1.8.7 reaches into package syscall

		// Otherwise each start of 1.8.7 creates /tmp/consul-test, which only Consul's own tests use.
		"-X github.com/hashicorp/consul/sdk/testutil.tmpdir=.",
	}
	flags := []string{
		"-ldflags=" + strings.Join(linkerFlags, " "),
		"-gcflags=all=-dwarf=false",
		"-gcflags=std=", // as "go test" has just compiled it, which is also why there is no -trimpath
	}
	for _, dependency := range unusedDependencies {
		flags = append(flags, "-gcflags="+dependency+"/...=-dwarf=false -N -l") // not optimized
	}
	return flags
}

// buildEnv returns variables that keep the settings of the current build, such as a
// test's, out of Consul's.
func buildEnv() []string {
	env := []string{
		"CGO_ENABLED=0",
		"GOOS=" + runtime.GOOS,
		"GOARCH=" + runtime.GOARCH,
		"GOFLAGS=-mod=readonly",
		"GOWORK=off",
		"GOGC=400", // the compiler spends less time collecting garbage
	}

	// GOTOOLCHAIN may name a Go release for this library's tests that is too old for
	// Consul.
	if strings.HasPrefix(os.Getenv("GOTOOLCHAIN"), "go") {
		env = append(env, "GOTOOLCHAIN=auto")
	}
	return env
}

// version is the part of a Consul version that affects the configuration.
type version struct {
	major int
	minor int
}

func (v version) atLeast(major, minor int) bool {
	if v.major != major {
		return v.major > major
	}
	return v.minor >= minor
}

// VersionAtLeast reports whether the Consul of [Binary] has this version or a later one. It fails the test
// if there is no such binary.
func VersionAtLeast(tb testing.TB, major, minor int) bool {
	tb.Helper()

	path, err := Binary(tb.Context())
	if errors.Is(err, errNoClone) {
		testenv.Unavailable(tb, "%v", err) // as in Start
	}
	if err != nil {
		tb.Fatal(err)
	}

	v, err := binaryVersion(tb.Context(), path)
	if err != nil {
		tb.Fatal(err)
	}
	return v.atLeast(major, minor)
}

// binaryVersion runs the binary to get its version.
func binaryVersion(ctx context.Context, path string) (version, error) {
	out, err := exec.CommandContext(ctx, path, "version").Output()
	if err != nil {
		return version{}, fmt.Errorf("%s version: output %q: %w", path, out, err)
	}

	var v version
	if _, err := fmt.Sscanf(string(out), "Consul v%d.%d", &v.major, &v.minor); err != nil {
		return version{}, fmt.Errorf("%s version: output %q: %w", path, out, err)
	}
	return v, nil
}
