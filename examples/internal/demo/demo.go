// Package demo adds the flag -demo to an example. The flag runs the example on an embedded cluster.
// An example calls [Register] from its file demo.go, so that main.go needs no code for the demo and
// can be copied on its own.
//
// A demo consists of two processes. The parent hosts the cluster, and starts the same program again
// as a child, with CONSUL_HTTP_ADDR pointing at that cluster. The child behaves like the example as
// a user would run it. No matter how the child ends, even by log.Fatal or a panic, the parent then
// kills the nodes' commands and removes the nodes' files.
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

// clusterVariable is the environment variable that tells the child that its parent hosts a cluster.
// The variable's value is the cluster's URL.
const clusterVariable = "EXAMPLE_DEMO_CLUSTER"

// Register defines the flag -demo. Call it from an init function.
//
// If the flag is given, [flag.Parse] does not return in the parent. Instead, the parent prints
// description, calls startCluster, runs the program as a child on that cluster, and exits with the
// child's status. The child inherits any environment variables that startCluster sets.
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

// isChild reports whether this process is the child, that is, whether its environment already
// points at the cluster of a demo.
func isChild() bool {
	url := os.Getenv(clusterVariable)
	return url != "" && url == os.Getenv(api.HTTPAddrEnvName)
}

// host runs this program on a new cluster, and then shuts the cluster down. It returns
// the status to exit with.
func host(startCluster func() *exectest.Server) (status int, err error) {
	// Catch these signals, so that they cannot end this process before it has cleaned up.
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

	// Forward signals to the child. A terminal sends Ctrl-C to both processes, but a signal from
	// kill(1) reaches only the parent.
	go func() {
		for received := range signals {
			child.Process.Signal(received) // fails if the child has already exited
		}
	}()

	err = child.Wait()
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.Exited() {
		return exit.ExitCode(), nil // the child has already printed its error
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

// startChild starts this program again with the same arguments, and points it at the cluster at
// url.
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
