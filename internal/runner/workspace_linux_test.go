package runner

// These tests are about private places for scripts, and the files that scripts leave (workspace.sh).

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// leavesBackup is a script that leaves a file beside itself.
const leavesBackup = "#!/bin/sh\n" + `echo data >"${0%/*}/backup.sql"` + "\n"

// workspaceIn returns the usual path of a run's workspace in a place.
func workspaceIn(place, runID string) string {
	return filepath.Join(place, RunFilePrefix+runID+".work")
}

// workspaceScript returns the path of a run's script in that workspace.
func workspaceScript(place, runID string) string {
	shortID, _, _ := strings.Cut(runID, "-")
	return workspaceIn(place, runID) + "/script.d/run/bin/script-" + shortID
}

// usePrivateVarLib gives the agent a /var/lib to which only it can write, as root has.
func (a *agent) usePrivateVarLib() {
	a.t.Helper()
	a.trustDirectoriesAboveRoot()
	must(a.t, os.Chmod(a.varLib, 0o755))
}

// inBothKindsOfPlace calls test with an agent that has a private place, and with one that has none.
// store is the place of the agent's workspaces.
func inBothKindsOfPlace(t *testing.T, test func(t *testing.T, a *agent, store string)) {
	forEachShell(t, func(t *testing.T, sh shell) {
		t.Run("private", func(t *testing.T) {
			a := newAgent(t, sh)
			a.usePrivateVarLib()
			test(t, a, a.varLib)
		})
		t.Run("shared", func(t *testing.T) {
			a := newAgent(t, sh)
			test(t, a, a.varTmp)
		})
	})
}

// filesLeftTrailer returns the trailer of a silent script whose leftovers are in a place.
func filesLeftTrailer(place, runID string) Trailer {
	return Trailer{FilesLeft: true, FilesDir: filepath.Dir(workspaceScript(place, runID))}
}

// checkHasBackup checks that the file of leavesBackup is in the run's workspace in a place.
func (a *agent) checkHasBackup(place, runID string) {
	a.t.Helper()
	got, err := os.ReadFile(filepath.Dir(workspaceScript(place, runID)) + "/backup.sql")
	if string(got) != "data\n" {
		a.t.Errorf("the backup has %q (%v), want the script's data\n%s", got, err, a.describe())
	}
}

// setAge makes a workspace look as if its markers had last changed some time ago.
func setAge(t *testing.T, workspace string, age time.Duration) {
	t.Helper()
	must(t, os.Chtimes(workspace, time.Time{}, time.Now().Add(-age)))
}

// forgetState removes the state directories, as a reboot may.
func (a *agent) forgetState() {
	a.t.Helper()
	for _, place := range a.places() {
		for _, path := range glob(place, RunFilePrefix+"*") {
			must(a.t, os.RemoveAll(path))
		}
	}
}

func TestScriptRunsFromAPrivatePlaceWhereverThereIsOne(t *testing.T) {
	ways := map[string]func(a *agent, place string){
		"HOME":              func(a *agent, place string) { a.setenv("HOME", place) },
		"StateDirectory":    func(a *agent, place string) { a.setenv("STATE_DIRECTORY", place+":/other") },
		"CacheDirectory":    func(a *agent, place string) { a.setenv("CACHE_DIRECTORY", place) },
		"working directory": func(a *agent, place string) { a.dir = place },
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		for name, offer := range ways {
			t.Run(name, func(t *testing.T) {
				a := newAgent(t, sh)
				a.trustDirectoriesAboveRoot()
				place := a.makeDir("with space")
				must(t, os.Chmod(place, 0o755))
				offer(a, place)

				job := a.startCommand(Spec{Command: describingScript})

				job.checkExit(0, privateDirectory+workspaceScript(place, job.runID)+"\n")
				a.checkNothingIsLeft()
				if got := glob(place, "*"); got != nil {
					t.Errorf("the place still has %q, want nothing", got)
				}
			})
		}
	})
}

func TestScriptForNodeRunsOnlyFromAPrivatePlace(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.setenv("HOME", a.makeDir("shared"))
		node := writeFile(t, a.root, "node", "#!/bin/sh\necho x >>ran")

		refused := a.startCommand(Spec{Command: "#!" + node})
		refused.checkRefused("the script's interpreter would load code that other users put in " + a.varTmp +
			": give the agent a private TMPDIR")
		a.checkHasNotRun()
		a.checkNothingIsLeft()

		a.usePrivateVarLib()
		a.startCommand(Spec{Command: "#!" + node}).checkExit(0, "")
		a.checkHasRunOnce()
	})
}

func TestScriptOutlastsTheEmptyingOfSharedPlaces(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.usePrivateVarLib()
		a.useSweeperClock()
		job := a.startCommand(Spec{Command: "#!/bin/sh\n" + pausingCommand})
		a.awaitReady()
		workspace := workspaceIn(a.varLib, job.runID)

		a.forgetState()
		setAge(t, workspace, 48*time.Hour)
		a.sweepAt(time.Hour)

		info, err := os.Stat(workspace)
		if err != nil || time.Since(info.ModTime()) > time.Hour {
			t.Errorf("the workspace of a running script is gone or old (%v), want it renewed", err)
		}
		a.letContinue()
		a.checkNothingIsLeft()
	})
}

func TestReadOnlyPlaceIsSkippedButAFullOneIsNot(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.usePrivateVarLib()

		a.mountTmpfs(a.varLib, syscall.MS_RDONLY, "mode=755")
		job := a.startCommand(Spec{Command: describingScript})
		job.checkExit(0, privateDirectory+a.scriptPath(job.runID)+"\n")

		for _, limit := range []string{"nr_inodes=1", "size=4k"} {
			a.mountSmallDisk(a.varLib, "mode=755,"+limit)
			large := Spec{Command: "#!/bin/sh\n: >ran #" + strings.Repeat("x", 100_000)}
			a.startCommand(large).checkRefused("no room for its script in " + a.varLib)
			a.checkHasNotRun()
			a.checkNothingIsLeft()
		}
	})
}

func TestNeighborsHaveWorkspacesOfTheirOwn(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.usePrivateVarLib()
		neighbor := a.newNeighbor()
		neighbor.useSweeperClock()
		neighbor.letContinue()
		runID := newRunID()
		job := newStartJob(runID, Spec{Command: "#!/bin/sh\n" + pausingCommand})
		a.start(job)
		a.awaitReady()

		neighbor.start(job).checkExit(3, "a\n")
		neighbor.sweepAt(0)

		if got := onlyMatch(t, a.varLib, "*"); !exists(workspaceScript(a.varLib, runID), "") {
			t.Errorf("the place has %s, want the workspace of the running script", got)
		}
	})
}

func TestLeftoversStayForADay(t *testing.T) {
	inBothKindsOfPlace(t, func(t *testing.T, a *agent, store string) {
		a.useSweeperClock()
		job := a.startCommand(Spec{Command: leavesBackup, RetainOutput: true})
		workspace := workspaceIn(store, job.runID)

		job.check("", filesLeftTrailer(store, job.runID))
		a.startQuery(job.runID, 0).check("", filesLeftTrailer(store, job.runID))

		a.sweepAt(0)
		setAge(t, workspace, 23*time.Hour)
		a.sweepAt(23 * time.Hour)
		a.checkHasForgotten("the run", job.runID)
		a.checkHasBackup(store, job.runID)
		if exists(workspaceScript(store, job.runID), "") {
			t.Error("the script is still there, want only its leftovers kept")
		}

		setAge(t, workspace, 25*time.Hour)
		a.checkNothingIsLeft()
	})
}

func TestLeftoversOfEveryKindAreReported(t *testing.T) {
	commands := map[string]string{ // with the directory to report, below script.d
		"echo >.hidden":                 "/run/bin",
		"mkdir -p bin/a; echo >bin/a/b": "/run/bin",
		"ln -s /no/such link":           "/run/bin",
		"echo >a; chmod -R a-w .":       "/run/bin",
		": >lock; echo >../../above":    "",
	}
	inBothKindsOfPlace(t, func(_ *testing.T, a *agent, store string) {
		for command, dir := range commands {
			job := a.startCommand(Spec{Command: "#!/bin/sh\n" + `cd "${0%/*}"; ` + command + "; exit 3"})

			wantDir := workspaceIn(store, job.runID) + "/script.d" + dir
			job.check("", Trailer{Status: 3, FilesLeft: true, FilesDir: wantDir})
		}
		a.checkNothingIsLeft()
	})
}

// The log of a background process is empty at first.
func TestEmptyFilesAreKeptButNotReported(t *testing.T) {
	const script = "#!/bin/sh\n" + `: >"$0.lock"; mkfifo "$0.pipe"; mkdir "$0.d"; : >"$0.d/log"`

	inBothKindsOfPlace(t, func(t *testing.T, a *agent, store string) {
		a.useSweeperClock()
		job := a.startCommand(Spec{Command: script})

		job.checkExit(0, "")
		a.startQuery(job.runID, 0).checkExit(0, "")
		a.sweepAt(0)
		a.sweepAt(time.Hour)
		a.sweepAt(2 * time.Hour)

		workspace := workspaceIn(store, job.runID)
		if !exists(workspace, "script.d/run/bin/*.d/log") {
			t.Errorf("the empty log is gone, want it kept\n%s", a.describe())
		}
		setAge(t, workspace, 25*time.Hour)
		a.checkNothingIsLeft()
	})
}

// A script writes a file beside itself, and starts a worker that reads the file later.
func TestLeftoversStayWhereABackgroundProcessExpectsThem(t *testing.T) {
	script := leavesBackup + `
		nohup sh -c '` + shellWait("[ -e continue ]") + `; cat "$0" >seen; : >ready' "${0%/*}/backup.sql" \
			>/dev/null 2>&1 &`

	inBothKindsOfPlace(t, func(t *testing.T, a *agent, _ string) {
		a.useSweeperClock()
		a.startCommand(Spec{Command: script}).wait()
		a.sweepAt(0)
		a.sweepAt(time.Hour)

		a.letContinue()
		a.awaitReady()

		if got, _ := os.ReadFile(a.dir + "/seen"); string(got) != "data\n" {
			t.Errorf("the worker has read %q, want the script's data", got)
		}
	})
}

func TestLeftoversOfAKilledSupervisorAreKept(t *testing.T) {
	inBothKindsOfPlace(t, func(t *testing.T, a *agent, store string) {
		a.useSweeperClock()
		job := a.startCommand(Spec{Command: leavesBackup + pausingCommand})
		a.awaitReady()
		job.signal(syscall.SIGKILL)
		a.letContinue()
		job.wait()

		a.sweepAt(0)
		a.sweepAt(time.Hour)
		a.sweepAt(2 * time.Hour)

		a.checkHasForgotten("the run", job.runID)
		a.checkHasBackup(store, job.runID)
		setAge(t, workspaceIn(store, job.runID), 25*time.Hour)
		a.checkNothingIsLeft()
	})
}

// remount gives a place a file system of a kind: "disk" leaves it as it is, and the others are "noexec",
// "memory", "full" and "PrivateTmp". The place keeps its mode.
func (a *agent) remount(place, kind string) {
	a.t.Helper()
	info, err := os.Stat(place)
	must(a.t, err)

	bind := func(source string) {
		if err := syscall.Mount(source, place, "", syscall.MS_BIND, ""); err != nil {
			testenv.Unavailable(a.t, "mounting a disk needs root with CAP_SYS_ADMIN: %v", err)
		}
		a.t.Cleanup(func() { syscall.Unmount(place, syscall.MNT_DETACH) })
	}

	switch kind {
	case "memory":
		a.mountTmpfs(place, 0, "")
	case "full":
		a.mountSmallDisk(place, "nr_inodes=1")
	case "PrivateTmp":
		bind(a.makeDir("systemd-private-"))
	case "noexec":
		bind(place)
		must(a.t, syscall.Mount("", place, "", syscall.MS_REMOUNT|syscall.MS_BIND|syscall.MS_NOEXEC, ""))
	}
	must(a.t, os.Chmod(place, info.Mode()))
}

func TestScriptRunsFromTheBestFileSystem(t *testing.T) {
	const script = leavesBackup + `[ "$1" ] || "$0" again 2>/dev/null`

	// "lib" and "home" are private if they are listed. The shared places are on a disk by default.
	tests := []struct {
		kinds      map[string]string
		want       string
		wantStatus int
	}{
		{kinds: map[string]string{"lib": "noexec", "home": "disk"}, want: "home"},
		{kinds: map[string]string{"lib": "memory", "home": "disk"}, want: "home"},
		{kinds: map[string]string{"lib": "noexec", "home": "memory"}, want: "home"},
		{kinds: map[string]string{"lib": "memory"}, want: "lib"},
		{kinds: map[string]string{"lib": "noexec"}, want: "lib", wantStatus: 126},
		{kinds: map[string]string{"var": "noexec"}, want: "tmp"},
		{kinds: map[string]string{"var": "memory"}, want: "tmp"},
		{kinds: map[string]string{"var": "full"}, want: "tmp"},
		{kinds: map[string]string{"var": "noexec", "tmp": "noexec", "shm": "memory"}, want: "shm"},
		{kinds: map[string]string{"var": "PrivateTmp", "tmp": "PrivateTmp", "shm": "memory"}, want: "shm"},
		{
			kinds:      map[string]string{"var": "PrivateTmp", "tmp": "PrivateTmp", "shm": "noexec"},
			want:       "shm",
			wantStatus: 126,
		},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		var disk syscall.Statfs_t
		must(t, syscall.Statfs(os.TempDir(), &disk))
		const tmpfsMagic = 0x01021994
		if disk.Type == tmpfsMagic {
			testenv.Unavailable(t, "the temporary directory is not on a disk")
		}

		for _, test := range tests {
			t.Run(fmt.Sprint(test.kinds), func(t *testing.T) {
				a := newAgent(t, sh)
				a.trustDirectoriesAboveRoot()
				home := a.makeDir("home")
				a.setenv("HOME", home)
				places := map[string]string{
					"lib": a.varLib, "home": home, "var": a.varTmp, "tmp": a.tmp, "shm": a.shm,
				}
				for name, kind := range test.kinds {
					if name == "lib" || name == "home" {
						must(t, os.Chmod(places[name], 0o755))
					}
					a.remount(places[name], kind)
				}

				job := a.startCommand(Spec{Command: script})

				place := places[test.want]
				want := filesLeftTrailer(place, job.runID)
				want.Status = test.wantStatus
				job.check("", want)
				a.checkHasBackup(place, job.runID)
				a.awaitSuspendedSweeper()
				setAge(t, workspaceIn(place, job.runID), 25*time.Hour)
				a.checkNothingIsLeft()
			})
		}
	})
}

// After a reboot, nothing but the workspace itself says that there was a run.
func TestSweeperRemovesAWorkspaceWithoutAStateDirectory(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.usePrivateVarLib()
		a.useSweeperClock()
		var workspaces []string
		for range 2 {
			job := a.startCommand(Spec{Command: "#!/bin/sh\nexec sleep 4321"})
			workspaces = append(workspaces, workspaceIn(a.varLib, job.runID))
		}
		a.awaitProcessCount("sleep 4321", 2)
		a.losePower(bootIDPath)
		a.forgetState()

		// The second belongs to another machine, which shares the directory.
		own, foreign := workspaces[0], workspaces[1]
		must(t, os.Rename(onlyMatch(t, foreign, "host-*"), foreign+"/host-elsewhere"))
		a.startCommand(Spec{Command: ":"}).checkExit(0, "")
		a.sweepAt(0)

		if exists(own, "") || !exists(foreign, "script.d/run/bin/*") {
			t.Errorf("want only the other machine's workspace to remain\n%s", a.describe())
		}
		setAge(t, foreign, 25*time.Hour)
		a.setSweeperClock(time.Hour)
		a.checkNothingIsLeft()
	})
}

// The owner of the directory could swap what the sweeper is about to remove.
func TestSweeperStaysOutOfAHomeThatIsNotPrivate(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.trustDirectoriesAboveRoot()
		home := a.makeDir("shared")
		a.setenv("HOME", home)
		workspace := workspaceIn(home, newRunID())
		must(t, os.Mkdir(workspace, 0o700))
		setAge(t, workspace, 25*time.Hour)

		a.startCommand(Spec{Command: ":"}).checkExit(0, "")
		a.checkNothingIsLeft()

		if !exists(workspace, "") {
			t.Error("the directory is gone, want it left alone")
		}
	})
}
