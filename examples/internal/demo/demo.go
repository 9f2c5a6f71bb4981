// Package demo gives an example the flag -demo, which runs it on an embedded cluster.
// The file demo.go of an example calls [Register], so that main.go needs no code for
// the demo and can be copied alone.
//
// A demo has two processes. The first one hosts the cluster, and starts the program
// again as its child, with CONSUL_HTTP_ADDR set to that cluster. The child is the
// example as a user would run it. However the child ends, even by log.Fatal or a panic,
// its parent then kills the commands of the nodes and removes their files.
package demo

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"strings"
	"syscall"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
)

// clusterVariable tells the child that its parent hosts a cluster. The value is the
// cluster's URL.
const clusterVariable = "EXAMPLE_DEMO_CLUSTER"

// Register defines the flag -demo. Call it from an init function.
//
// If the flag is given, [flag.Parse] does not return. It prints description, calls
// startCluster, runs the program on that cluster, and exits with the program's status.
// The program inherits the environment variables that startCluster sets.
func Register(description string, startCluster func() *exectest.Server) {
	const usage = "run on an embedded cluster, on this machine"

	flag.BoolFunc("demo", usage, func(value string) error {
		enabled, err := strconv.ParseBool(value)
		if err != nil {
			return err
		}
		if !enabled || isChild() {
			return nil
		}

		fmt.Fprintln(os.Stderr, "demo:", description)
		status, err := host(startCluster)
		if err != nil {
			fmt.Fprintln(os.Stderr, "demo:", err)
		}
		os.Exit(status)
		return nil
	})
}

// isChild reports whether this process already points at the cluster of a demo.
func isChild() bool {
	url := os.Getenv(clusterVariable)
	return url != "" && url == os.Getenv(api.HTTPAddrEnvName)
}

// host runs this program on a new cluster, and then shuts the cluster down. It returns
// the status to exit with.
func host(startCluster func() *exectest.Server) (status int, err error) {
	// From here on, these signals must not end this process before it has cleaned up.
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT)

	// The child and the nodes' commands both inherit the environment.
	if err := UnsetConsulVariables(); err != nil {
		return 1, err
	}

	cluster := startCluster()
	defer cluster.Close()

	child, err := startChild(cluster.URL)
	if err != nil {
		return 1, fmt.Errorf("start the example: %w", err)
	}

	// A terminal sends Ctrl-C to both processes, but kill(1) reaches only this one.
	go func() {
		for received := range signals {
			child.Process.Signal(received) // fails if the child has already exited
		}
	}()

	err = child.Wait()
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.Exited() {
		return exit.ExitCode(), nil // the child has said what went wrong
	}
	if err != nil {
		return 1, err
	}
	return 0, nil
}

// UnsetConsulVariables removes the address, the token and all other settings of the
// user's real cluster from the environment.
func UnsetConsulVariables() error {
	for _, variable := range os.Environ() {
		name, _, _ := strings.Cut(variable, "=")
		if !strings.HasPrefix(strings.ToUpper(name), "CONSUL_") { // Windows ignores case
			continue
		}

		if err := os.Unsetenv(name); err != nil {
			return fmt.Errorf("unset %s: %w", name, err)
		}
	}
	return nil
}

// startChild starts this program again, with the same arguments, for the cluster at url.
func startChild(url string) (*exec.Cmd, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}

	child := exec.Command(program, os.Args[1:]...)
	child.Env = append(os.Environ(), api.HTTPAddrEnvName+"="+url, clusterVariable+"="+url)
	child.Stdin = os.Stdin
	child.Stdout = os.Stdout
	child.Stderr = os.Stderr
	if err := child.Start(); err != nil {
		return nil, err
	}
	return child, nil
}
