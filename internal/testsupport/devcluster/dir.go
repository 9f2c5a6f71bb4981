package devcluster

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

const (
	// dirPrefix is the prefix of the name of every cluster's directory.
	dirPrefix = "consulexec-devcluster-"

	// lockSuffix is appended to a directory's name to form the name of its lock file. The file is next
	// to the directory, not inside it, so that the lock can be held while the directory is removed.
	lockSuffix = ".lock"
)

// errLocked is returned by tryLock if the lock is already held.
var errLocked = errors.New("locked")

// makeDir creates and locks a cluster's directory, and returns its path and the lock file. The lock
// keeps removeAbandoned from removing the directory.
func makeDir(parent string) (string, *os.File, error) {
	dir, err := os.MkdirTemp(parent, dirPrefix)
	if err != nil {
		return "", nil, err
	}

	lock, err := tryLock(dir + lockSuffix)
	if err != nil {
		return "", nil, errors.Join(err, os.RemoveAll(dir))
	}
	return dir, lock, nil
}

// removeDir removes the directory, then unlocks and removes its lock file.
func removeDir(dir string, lock *os.File) error {
	err := os.RemoveAll(dir)
	lock.Close()
	return errors.Join(err, os.Remove(dir+lockSuffix))
}

// removeAbandoned cleans up after programs that died before they closed their clusters:
// it kills their commands and removes their directories. It ignores errors, since a
// later call tries again.
func removeAbandoned(parent string) {
	entries, err := os.ReadDir(parent)
	if err != nil {
		return
	}

	for _, entry := range entries {
		if !entry.IsDir() || !strings.HasPrefix(entry.Name(), dirPrefix) {
			continue
		}
		info, err := entry.Info()
		if err != nil || time.Since(info.ModTime()) < time.Minute {
			continue // a new directory may not be locked yet
		}
		if !isOwn(info) {
			continue // any user can create a directory with this prefix
		}

		dir := filepath.Join(parent, entry.Name())
		lock, err := tryLock(dir + lockSuffix)
		if err != nil {
			continue // still in use
		}
		_ = killProcesses(dir)
		_ = removeDir(dir, lock)
	}
}

// removeSweeperFiles cleans up on behalf of a sweeper that was killed. args is the command line of
// a process, and removeSweeperFiles does nothing unless that process is a sweeper.
//
// A sweeper is the background process that the library starts on a node to delete the files of
// finished runs (see docs/internals/runner.md). Some of those files are outside the cluster's
// directory, so removing that directory would leave them behind.
func removeSweeperFiles(args []string) {
	i := slices.Index(args, "consulexec-sweeper")
	if i < 0 || i+1 == len(args) {
		return
	}
	checksum := args[i+1] // identifies the sweeper's agent in file names
	if _, err := strconv.ParseUint(checksum, 10, 32); err != nil {
		return // the patterns below could match the files of other agents
	}

	// An agent without TMPDIR uses /tmp. Glob fails only for a malformed pattern.
	for _, dir := range []string{"/dev/shm", "/tmp"} {
		registrations, _ := filepath.Glob(dir + "/.consulexec." + checksum + ".*")
		for _, registration := range registrations {
			os.RemoveAll(registration)
		}

		stateDirs, _ := filepath.Glob(dir + "/.consulexec-*-" + checksum)
		for _, stateDir := range stateDirs {
			os.RemoveAll(stateDir)
			os.RemoveAll(strings.TrimSuffix(stateDir, "-"+checksum) + ".d") // the run's script, if it has one
		}
	}

	for _, workspace := range runner.Workspaces() {
		if _, err := os.Stat(workspace + "/owner-" + checksum); err == nil {
			os.RemoveAll(workspace)
		}
	}
}
