//go:build machines && linux

package machines

import (
	"fmt"
	"io"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// A guest is a virtual machine. The directory guest has what is installed on it.
type guest struct {
	name    string // also that of its node, and of its tap device on the host
	address string
	mac     string
	disk    string

	qemu         *exec.Cmd
	unitSettings string // those of the last call of useUnit
}

// startGuest creates the guest with this number, and turns it on.
func startGuest(t *testing.T, host shell, number int) *guest {
	g := &guest{
		name:    fmt.Sprintf("web-%02d", number),
		address: fmt.Sprintf("10.15.0.1%02d", number),
		mac:     fmt.Sprintf("52:54:00:00:01:%02d", number),
		disk:    filepath.Join(t.TempDir(), "disk"),
	}
	host.run(t, fmt.Sprintf("cp --sparse=always '%s/disk' '%s'", *imageDir, g.disk), 0)
	host.run(t, "ip tuntap add "+g.name+" mode tap", 0)
	host.run(t, "ip link set "+g.name+" master br0 up", 0)

	g.powerOn(t)
	t.Cleanup(func() { killDaemon(g.qemu) })
	return g
}

// powerOn starts the emulator, and does not wait for the boot. The guest's journal goes to its log.
func (g *guest) powerOn(t *testing.T) {
	kernelArgs := []string{
		"root=/dev/nvme0n1 rootwait rw", // this kernel needs no module for NVMe, and so no initramfs
		"console=ttyS0 quiet systemd.journald.forward_to_console=1",
		"systemd.hostname=" + g.name,
		"no_timer_check",                    // that check fails on a busy host
		"mitigations=off cryptomgr.notests", // both are slow in an emulator
		"norandmaps",                        // or the emulator translates a program anew at each start
	}
	g.qemu = startDaemon(t, g.name, "qemu-system-x86_64",
		"-nodefaults",
		"-accel", "tcg,tb-size=256",
		"-cpu", "qemu64,+rdrand",
		"-m", "640",
		"-display", "none",
		"-serial", "stdio",
		"-kernel", filepath.Join(*imageDir, "kernel"),
		"-append", strings.Join(kernelArgs, " "),
		"-drive", "id=disk,if=none,format=raw,file="+g.disk,
		"-device", "nvme,drive=disk,serial=1",
		"-netdev", "tap,id=net,script=no,downscript=no,ifname="+g.name,
		"-device", "virtio-net-pci,netdev=net,romfile=,mac="+g.mac)
}

// losePower cuts the power, and restores it at once. What the guest has not written to its disk is lost.
func (g *guest) losePower(t *testing.T) {
	t.Logf("%s loses power", g.name)
	killDaemon(g.qemu)
	g.powerOn(t)
}

// try runs a script as root, outside the agent's unit, and returns its output without the surrounding
// white space. The script fails as soon as one of its commands does.
func (g *guest) try(script string) (string, error) {
	conn, err := net.DialTimeout("tcp", net.JoinHostPort(g.address, "2222"), 30*time.Second)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(waitLimit)); err != nil {
		return "", err
	}

	_, err = fmt.Fprintf(conn, "(set -e\n%s\n) </dev/null; echo \"exit status $?\"; exit\n", script)
	if err != nil {
		return "", err
	}
	reply, err := io.ReadAll(conn)
	if err != nil {
		return "", err
	}

	output, hasSucceeded := strings.CutSuffix(string(reply), "exit status 0\n")
	if !hasSucceeded {
		return "", fmt.Errorf("the script has failed: %s", reply)
	}
	return strings.TrimSpace(output), nil
}

// run is like try, but ends the test if the script fails.
func (g *guest) run(t *testing.T, script string) string {
	t.Helper()

	output, err := g.try(script)
	if err != nil {
		t.Fatalf("%s: %s\n%v", g.name, script, err)
	}
	return output
}

// checkOutput checks that a script succeeds, and prints want.
func (g *guest) checkOutput(t *testing.T, script, want string) {
	t.Helper()

	got, err := g.try(script)
	if err != nil || got != want {
		t.Errorf("%s: %s\nprinted %q (error %v), want %q", g.name, script, got, err, want)
	}
}

// waitFor repeats a script until it succeeds.
func (g *guest) waitFor(t *testing.T, script string) {
	t.Helper()

	waitUntil(t, fmt.Sprintf("%q succeeds on %s", script, g.name), func() bool {
		_, err := g.try(script)
		return err == nil
	})
}

// writeFile writes a text file that belongs to root, and creates its directory.
func (g *guest) writeFile(t *testing.T, path, text string) {
	t.Helper()
	g.run(t, fmt.Sprintf("install -D -m 644 /dev/stdin %s <<'END_OF_FILE'\n%s\nEND_OF_FILE", path, text))
}

// useUnit makes the agent run under HashiCorp's unit with these further settings. The guide's drop-in
// applies on top of them.
func (g *guest) useUnit(t *testing.T, settings string) {
	t.Helper()
	if settings == g.unitSettings {
		return
	}

	// A sweeper from the old unit would keep the new one from starting its own.
	g.run(t, "systemctl stop consul")
	g.waitFor(t, "! pkill -KILL -u consul")

	g.writeFile(t, "/etc/systemd/system/consul.service.d/10-unit.conf", "[Service]\n"+settings)
	g.unitSettings = settings
	g.run(t, "systemctl daemon-reload; systemctl start consul; sync")
}

// agentInvocation returns an ID that changes whenever systemd starts the agent.
func (g *guest) agentInvocation(t *testing.T) string {
	t.Helper()
	return g.run(t, "systemctl show -P InvocationID consul")
}

// bootID returns an ID that changes with each boot.
func (g *guest) bootID(t *testing.T) string {
	t.Helper()
	return g.run(t, "cat /proc/sys/kernel/random/boot_id")
}
