package recordstore

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/caller"
	"github.com/consulexec/consulexec/internal/consul"
)

// lockAsLocalProcess takes the lock in the name of another process on this machine, which crash ends.
func (c *cluster) lockAsLocalProcess() (session string, crash func()) {
	c.t.Helper()
	c.newCall().succeedOn("a")

	process := exec.Command("sleep", "600")
	must(c.t, process.Start())
	crash = func() {
		process.Process.Kill()
		process.Wait()
	}
	c.t.Cleanup(crash)

	ownPID := fmt.Sprintf("[%d]", os.Getpid())
	name := strings.Replace(caller.Name(), ownPID, fmt.Sprintf("[%d]", process.Process.Pid), 1)
	session = c.newSession(caller.SessionPrefix + name)
	c.acquire(c.store.key(lockKey), session)
	return session, crash
}

func TestWaitUnlockedReleasesTheLockOfACrashedProcess(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		session, crash := c.lockAsLocalProcess()
		hasReturned := c.newCall().startWaiting()
		time.Sleep(5 * time.Second)
		checkEqual(t, "has returned while the process lives", hasReturned(), false)

		crash()
		time.Sleep(2 * time.Second)

		checkEqual(t, "has returned", hasReturned(), true)
		checkEqual(t, "the session exists", c.hasSession(session), false)
	})
}

func TestWaitUnlockedWaitsForASessionThatItMayNotDestroy(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		session, crash := c.lockAsLocalProcess()
		crash()
		c.once(sessionDestructions, exectest.Deny) // a second attempt would succeed
		hasReturned := c.newCall().startWaiting()
		time.Sleep(5 * time.Second)
		checkEqual(t, "has returned under the lock", hasReturned(), false)

		c.server.DestroySession(session)

		checkEqual(t, "has returned", hasReturned(), true)
	})
}

func TestWaitUnlockedFailsIfItCannotReachACrashedSession(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		_, crash := c.lockAsLocalProcess()
		crash()
		c.always(sessionDestructions, exectest.RefuseConnection)

		checkError(t, c.newCall().waitUnlocked(t.Context()), consul.ErrUnavailable)
	})
}
