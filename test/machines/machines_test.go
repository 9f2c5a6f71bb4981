//go:build machines && linux

// Package machines follows the guides on virtual machines, with real systemd, sudo, reboots and power loss.
// The script "run" in this directory prepares and starts it.
package machines

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

var (
	imageDir = flag.String("image", "", "the directory with the guests' kernel and disk")
	logDir   = flag.String("logs", "", "the directory for the logs of the guests and agents")
)

const (
	productionPage = "docs/production.md"
	rollingPage    = "docs/rolling-deploys.md"
	everydayPage   = "docs/everyday.md"

	// waitLimit is many times what a guest needs to boot, because the host may be busy.
	waitLimit = 6 * time.Minute
)

// cases share one cluster, but none depends on another.
var cases = []struct {
	name  string
	check func(*testing.T, *cluster)
}{
	{name: "setup", check: checkSetup},
	{name: "deploy", check: checkDeployAndRollback},
	{name: "crash-loop", check: checkRollbackAfterCrashLoop},
	{name: "hashicorp-upgrade", check: checkUpgradeRecipe},
	{name: "debian-sweeper", check: checkSweeperEndsWithAgent},
	{name: "debian-restart", check: checkRestartInMidCommand},
	{name: "hardened", check: checkHardenedUnit},
	{name: "oom", check: checkOOMKillSparesAgent},
	{name: "power-command", check: checkPowerLossInMidCommand},
	{name: "power-deploy", check: checkPowerLossOfDrainedNode},
	{name: "power-file", check: checkFilesSurvivePowerLoss},
	{name: "reboot", check: checkRebootRecipe},
}

// TestMachines runs the cases that the arguments name, or else all.
func TestMachines(t *testing.T) {
	if *imageDir == "" {
		t.Fatal("start this test with test/machines/run")
	}
	selected := selectedCases(t)
	c := startCluster(t)

	for _, test := range cases {
		if !slices.Contains(selected, test.name) {
			continue
		}
		c.reset(t)
		t.Run(test.name, func(t *testing.T) { test.check(t, c) })
	}
}

// selectedCases returns the names of the cases to run. A mistyped name fails the test.
func selectedCases(t *testing.T) []string {
	var all []string
	for _, test := range cases {
		all = append(all, test.name)
	}
	if flag.NArg() == 0 {
		return all
	}

	for _, name := range flag.Args() {
		if !slices.Contains(all, name) {
			t.Fatalf("there is no case %q, only %q", name, all)
		}
	}
	return flag.Args()
}

// waitUntil polls a condition, and ends the test if it is still false after waitLimit.
func waitUntil(t *testing.T, what string, condition func() bool) {
	t.Helper()

	deadline := time.Now().Add(waitLimit)
	for !condition() {
		if time.Now().After(deadline) {
			t.Fatalf("waited %v in vain until %s", waitLimit, what)
		}
		time.Sleep(time.Second)
	}
}

// startDaemon starts a program on the host, and appends its output to the log of a node.
func startDaemon(t *testing.T, node, program string, args ...string) *exec.Cmd {
	t.Helper()

	log, err := os.OpenFile(filepath.Join(*logDir, node+".log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()

	cmd := exec.Command(program, args...)
	cmd.Stdout = log
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return cmd
}

// killDaemon kills a program, and waits for its end. It is no error if the program has ended before.
func killDaemon(cmd *exec.Cmd) {
	_ = cmd.Process.Kill()
	_ = cmd.Wait()
}
