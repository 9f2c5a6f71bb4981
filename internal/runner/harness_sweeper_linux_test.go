package runner

// No test waits for a retention time. The harness patches the sweeper in one of two ways.
// Usually it is suspended after its first round, until checkNothingIsLeft. After
// useSweeperClock, it makes ten rounds a second, and the test sets its clock.

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Texts in sweeper.sh.
const (
	sweeperSleep       = "sleep 60"                              // between two rounds
	sweeperAfterUptime = "cx_agent_seen_at=${cx_agent_seen_at:-" // cx_now has just been read
)

// Files in agent.root through which a test controls the sweeper.
const (
	wakeUpFIFO  = "wake-up" // a suspended sweeper waits until this has a writer
	expiredFile = "expired" // if it exists, each round is 11 days after the last
	clockFile   = "clock"   // by how many seconds the clock is ahead
	roundsFile  = "rounds"  // gets a byte after each round
	pauseDir    = "pause"   // while it exists, no round begins; gets a file once the sweeper waits
)

// suspendSweeper makes the sweeper wait for resumeSweeper after its first round.
func (a *agent) suspendSweeper() {
	a.t.Helper()
	fifo := filepath.Join(a.root, wakeUpFIFO)
	must(a.t, syscall.Mkfifo(fifo, 0o644))
	a.patch(sweeperSleep, "(echo >>"+filepath.Join(a.root, roundsFile)+"; exec <"+fifo+")")

	// Workspaces expire by their time of modification.
	a.insertBefore(sweeperAfterUptime, fmt.Sprintf(`
		if [ -e %s ]; then
			for kept in "$cx_tmp"/.*.work/kept "$cx_shm"/.*.work/kept %s/.*.work/kept %s/.*.work/kept; do
				[ ! -e "$kept" ] || touch -t 200001010000 "${kept%%/*}"
			done
			round=$((round + 1))
			cx_now=$((cx_now + round * 1000000))
		fi`, filepath.Join(a.root, expiredFile), a.varLib, a.varTmp))
}

// awaitSuspendedSweeper waits until the sweeper has made its first round. It then does not
// touch later runs.
func (a *agent) awaitSuspendedSweeper() {
	a.t.Helper()
	a.await("the sweeper's first round", func() bool { return exists(a.root, roundsFile) })
}

// resumeSweeper lets a suspended sweeper make rounds without a pause, in which all
// retention times pass, until suspend is called.
func (a *agent) resumeSweeper() (suspend func()) {
	a.t.Helper()
	writeFile(a.t, a.root, expiredFile, "")

	// With O_WRONLY, this would block if there is no sweeper.
	fifo, err := os.OpenFile(filepath.Join(a.root, wakeUpFIFO), os.O_RDWR, 0)
	must(a.t, err)
	return func() { fifo.Close() }
}

// useSweeperClock makes the sweeper run all the time, by the clock of setSweeperClock.
// Call it before the first job.
func (a *agent) useSweeperClock() {
	a.t.Helper()
	a.setSweeperClock(0)
	a.patch(sweeperSleep, fmt.Sprintf(`(
		echo >>%[1]s
		while [ -d %[2]s ]; do
			echo >>%[2]s/waits
			sleep 0.1
		done
		exec sleep 0.1
	)`, filepath.Join(a.root, roundsFile), filepath.Join(a.root, pauseDir)))

	a.insertBefore(sweeperAfterUptime, fmt.Sprintf(`
		read -r ahead <%s
		cx_now=$((cx_now + ahead))`, filepath.Join(a.root, clockFile)))
}

// setSweeperClock sets how far the sweeper's clock is ahead of the real one.
func (a *agent) setSweeperClock(ahead time.Duration) {
	a.t.Helper()

	// The sweeper must not read half of the file.
	newFile := writeFile(a.t, a.root, clockFile+".new", fmt.Sprintln(int(ahead.Seconds())))
	must(a.t, os.Rename(newFile, filepath.Join(a.root, clockFile)))
}

// sweepAt sets the sweeper's clock, and waits until the sweeper has made two complete
// rounds at that time, or has removed everything.
func (a *agent) sweepAt(ahead time.Duration) {
	a.t.Helper()
	a.setSweeperClock(ahead)
	path := writeFile(a.t, a.root, roundsFile, "")

	// The first round may have begun before the clock was set. Each has its own timeout, because
	// some tests make a round take seconds.
	for round := 1; round <= 3; round++ {
		a.await(fmt.Sprintf("round %d of the sweeper", round), func() bool {
			rounds, _ := os.ReadFile(path)
			return len(rounds) >= round || !exists(a.shm, "*")
		})
	}
}

// sweeperPID returns the PID of the only sweeper, from its registration.
func (a *agent) sweeperPID() int {
	a.t.Helper()
	registration := onlyMatch(a.t, a.shm, SweeperFilePrefix+"*")
	pid, err := strconv.Atoi(strings.TrimPrefix(filepath.Ext(registration), "."))
	must(a.t, err)
	return pid
}

// sweeperUserTime returns the processor time that the only sweeper, and the children that it has waited
// for, have spent in user mode. Unlike the duration of a round, it hardly depends on the machine's load.
// Matching a pattern counts in full, while reading a file byte by byte is mostly system time.
func (a *agent) sweeperUserTime() time.Duration {
	a.t.Helper()
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", a.sweeperPID()))
	must(a.t, err)

	// In proc_pid_stat(5), utime and cutime are the fields 14 and 16. The slice begins with field 3.
	const (
		ownField      = 14 - 3
		childrenField = 16 - 3
		tick          = 10 * time.Millisecond
	)
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))

	own, err := strconv.Atoi(fields[ownField])
	must(a.t, err)
	children, err := strconv.Atoi(fields[childrenField])
	must(a.t, err)
	return time.Duration(own+children) * tick
}

// signalBetweenRounds sends a signal to the sweeper of useSweeperClock while that sleeps, as a real one does
// nearly all the time. During a round, bash misses about one SIGINT in a hundred.
func (a *agent) signalBetweenRounds(signal syscall.Signal) {
	a.t.Helper()
	dir := filepath.Join(a.root, pauseDir)
	must(a.t, os.Mkdir(dir, 0o755))
	a.await("the sweeper to end its round", func() bool { return exists(dir, "waits") })

	a.signalProcesses(signal, sweeperProcess)
	a.await("the sweeper's pause to end", func() bool { return os.RemoveAll(dir) == nil })
}
