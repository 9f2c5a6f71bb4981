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

// DefaultVersion is the Consul version that Binary builds if none is requested. It is the oldest
// supported version and the quickest to build, so that the first `go test` finishes before its
// timeout even on a busy machine.
const DefaultVersion = "1.8.7"

const (
	thisModule    = "github.com/consulexec/consulexec"
	consulPackage = "github.com/hashicorp/consul" // Consul's main package
)

// errNoClone means that Consul cannot be built, because this code comes from a downloaded module
// instead of a clone of the repository. A downloaded module lacks the directory tools/consul.
var errNoClone = errors.New("only a clone can build Consul: set CONSUL_BINARY to one")

// Binary returns the absolute path of a Consul binary. It uses the first of these that applies:
//
//   - If $CONSUL_BINARY is set, it names the binary, either as a path or as a program on the PATH.
//   - If $CONSUL_VERSION is set, for example to "1.8.7", Binary builds that version from its module
//     below tools/consul.
//   - Otherwise Binary builds [DefaultVersion].
//
// Binary ignores a "consul" that happens to be on the PATH, because its version may be untested.
//
// A build takes a few minutes, which Binary announces on standard error. The result is cached in
// the subdirectory consulexec of os.UserCacheDir, and processes that need the same version share
// one build. When ctx ends, Binary stops waiting or building and returns the context's cause.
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

// buildConsul builds a version of Consul from its module below tools/consul, and writes the binary
// to the file output.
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

	// Download the modules first, with a high GOMAXPROCS. The build would download them too, but
	// only as many at a time as the machine has processors.
	if err := runGo(ctx, source, []string{"GOMAXPROCS=16"}, "list", "-deps", consulPackage); err != nil {
		return err
	}

	args := slices.Concat([]string{"build", "-o", output}, buildFlags(), []string{consulPackage})
	return runGo(ctx, source, nil, args...)
}

// runGo runs the go command in the directory source, which contains the module for a version of
// Consul. It adds env to the command's environment.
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

// unusedDependencies are the largest dependencies of Consul whose code no test runs. They are the
// cloud providers' clients, which agents can use to find each other, and the packages for
// configuring Envoy.
var unusedDependencies = []string{
	"github.com/Azure",
	"github.com/aws",
	"github.com/envoyproxy",
	"github.com/softlayer",
	"github.com/vmware",
	"google.golang.org/api",
	"k8s.io",
}

// buildFlags returns flags that speed up the build without slowing down the agents. Their order
// matters: for each package, the go command uses the last -gcflags that matches.
func buildFlags() []string {
	linkerFlags := []string{
		"-s -w",
		"-checklinkname=0", // on macOS, the x/net in Consul 1.8.7 links to internals of syscall

		// Without this flag, Consul 1.8.7 creates /tmp/consul-test each time it starts. Only
		// Consul's own tests use that directory.
		"-X github.com/hashicorp/consul/sdk/testutil.tmpdir=.",
	}
	flags := []string{
		"-ldflags=" + strings.Join(linkerFlags, " "),
		"-gcflags=all=-dwarf=false",
		"-gcflags=std=", // reuse the standard library as "go test" built it; hence also no -trimpath
	}
	for _, dependency := range unusedDependencies {
		flags = append(flags, "-gcflags="+dependency+"/...=-dwarf=false -N -l") // not optimized
	}
	return flags
}

// buildEnv returns the environment variables for building Consul. They keep the caller's Go
// settings, such as those for a test, from affecting that build.
func buildEnv() []string {
	env := []string{
		"CGO_ENABLED=0",
		"GOOS=" + runtime.GOOS,
		"GOARCH=" + runtime.GOARCH,
		"GOFLAGS=-mod=readonly",
		"GOWORK=off",
		"GOGC=400", // the compiler spends less time collecting garbage
	}

	// GOTOOLCHAIN may select a Go release that suits this library's tests but is too old to
	// build Consul.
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

// VersionAtLeast reports whether the binary that [Binary] returns is Consul major.minor or later.
// If there is no binary, it fails or skips the test, as [Start] does.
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
