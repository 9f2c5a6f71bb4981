//go:build long

package integration

import "slices"

func init() {
	hosts = slices.Concat(hosts, hostsWithOtherUtilities, hostsWithOtherUsers, hardenedHosts,
		damagedHosts, containerHosts, hostsWithOddSettings, noisyHosts)
}

// Parts of host.setup. The here-documents in this file begin with "<<-", which removes the
// tabs at the start of their lines.
const (
	// withSetuidProgram installs a program that runs others as root, for runAsRootBySetuid.
	// It is on a file system that nobody outside of the host sees.
	withSetuidProgram = `
		mkdir -p private
		mount -t tmpfs -o mode=755 tmpfs private
		cp /usr/bin/setpriv private
		chmod 4755 private/setpriv
	`

	// withHidepid hides the processes of other users.
	withHidepid = `
		mount -t proc -o hidepid=2 proc /proc
	`

	// withCapability gives the agent's program a capability, as for DNS on port 53. The other
	// processes of its user then may not inspect the agent. It has to follow asUser.
	withCapability = `
		install -o "$u" -m 700 "$agent" capable
		setcap cap_net_bind_service=+ep capable
		agent=$PWD/capable
	`

	// inPIDNamespace makes the agent the first process of a PID namespace, which ends with
	// it. The lock makes a restart wait until the previous namespace is gone.
	inPIDNamespace = `
		exec 8>lock
		flock 8
		become="unshare --pid --fork --kill-child"
	`

	// inContainer also gives the agent the /proc of its namespace.
	inContainer = inPIDNamespace + `
		become="$become --mount-proc"
	`
)

// runAsRootBySetuid is host.runAs for a host with withSetuidProgram.
const runAsRootBySetuid = "private/setpriv --reuid=0"

// Values of host.allowedErrors that several hosts share.
var (
	// The agent's user can't kill a command that has become root.
	commandsCannotBeKilled = map[jobKind]string{
		timeoutJob: "timed out.* could not be killed",
		cancelJob:  "could not be killed",
	}

	// A restart of a container kills its commands.
	commandsDieWithAgent = map[jobKind]string{recoveryJob: "killed|no trace"}
)

// runnerRefuses allows the same error for all jobs that need the runner.
func runnerRefuses(pattern string) map[jobKind]string {
	return map[jobKind]string{
		scriptJob:      pattern,
		timeoutJob:     pattern,
		outputLimitJob: pattern,
		cancelJob:      pattern,
		recoveryJob:    pattern,
		idempotentJob:  pattern,
	}
}

var hostsWithOtherUtilities = []host{
	{name: "bash", setup: withBashAsSh},
	{
		// The dd of this version does not know iflag=count_bytes.
		name: "busybox-1.33",
		setup: withBusybox + `
			rm bin/dd
			cat >bin/dd <<-'END'
				#!/bin/bash
				for arg; do
					case $arg in
					iflag=*count_bytes*)
						echo "dd: invalid argument '${arg#*=}' to 'iflag'" >&2
						exit 1
						;;
					esac
				done
				exec busybox dd "$@"
			END
			chmod +x bin/dd
		`,
	},
	{
		// As in Ubuntu 25.10, tail opens its standard input anew.
		name: "uutils",
		setup: `
			uutils=/usr/lib/cargo/bin/coreutils
			[ -x $uutils/dd ]
			mkdir -p bin
			cat >bin/tail <<-END
				#!/bin/bash
				[ -f "\${@: -1}" ] || set -- "\$@" /proc/self/fd/0
				exec $uutils/tail "\$@"
			END
			chmod +x bin/tail
			PATH=$PWD/bin:$uutils:$PATH
		`,
	},
}

var hostsWithOtherUsers = []host{
	{name: "user-plain", setup: asUser},
	{
		name:          "setuid",
		setup:         asUser + withSetuidProgram,
		runAs:         runAsRootBySetuid,
		allowedErrors: commandsCannotBeKilled,
	},
}

var hardenedHosts = []host{
	{name: "hidepid", setup: withHidepid + asUser},
	{name: "hidepid-sudo", setup: withHidepid + asUser, runAs: "sudo -n"},
	{
		name:          "hidepid-setuid",
		setup:         withHidepid + asUser + withSetuidProgram,
		runAs:         runAsRootBySetuid,
		allowedErrors: commandsCannotBeKilled,
	},
	{name: "capability", setup: asUser + withCapability},
	{name: "hidepid-capability", setup: withHidepid + asUser + withCapability},
	{
		// Each start of the agent has a new, empty TMPDIR.
		name:          "private-tmp",
		setup:         `mount -t tmpfs tmpfs "$TMPDIR"`,
		allowedErrors: map[jobKind]string{recoveryJob: outputIsMissing},
	},
	{
		// Scripts run from TMPDIR, because no other user can write to it or above it.
		name: "tmp-only-ours",
		setup: asUser + `
			mount -t tmpfs -o mode=755 tmpfs /var/cache
			mkdir /var/cache/consul
			mount --bind tmp /var/cache/consul
			export TMPDIR=/var/cache/consul
		`,
	},
	{
		name: "read-only",
		setup: `
			# Mounts of their own keep the agent's and the test's directory writable.
			mount --bind "$PWD" "$PWD"
			mount --bind "$DIR" "$DIR"
			cd "$PWD"

			mount --bind tmp tmp
			mount -o remount,bind,ro "$TMPDIR"
			mount -o remount,bind,ro /
		`,
		allowedErrors: map[jobKind]string{scriptJob: "TMPDIR"},
	},
	{
		name: "tmp-denied",
		setup: asUser + `
			chown 0 tmp
			chmod 755 tmp
		`,
		allowedErrors: map[jobKind]string{scriptJob: "TMPDIR"},
	},
	{
		name: "tmp-noexec",
		setup: `
			mount --bind tmp tmp
			mount -o remount,bind,noexec "$TMPDIR"
		`,
	},
	{
		name: "tmp-full",
		setup: `
			mount -t tmpfs -o size=16k tmpfs "$TMPDIR"
			head -c 16384 /dev/zero >"$TMPDIR/full"
		`,
		allowedErrors: map[jobKind]string{
			scriptJob:     "not run: .*disk full",
			recoveryJob:   outputIsMissing,
			idempotentJob: outputIsMissing,
		},
	},
	{name: "no-new-privileges", setup: asUser + `become="$become --no-new-privs"`},
	{
		// The limit on processes counts all threads of a user, so this host has a user of
		// its own. Its /bin/sh allows a job three more than the agent has. No sweeper can start,
		// so the files of refused jobs would stay in the machine's /dev/shm.
		name: "few-processes",
		setup: withOwnShm + `u=61234` + asUser + `
			[ -e dash ] || cp /bin/dash .
			cat >limited-sh <<-END
				#!$PWD/dash
				if [ -z "\$LIMITED" ]; then
					export LIMITED=1
					threads=\$(ls /proc/\$PPID/task | wc -l)
					prlimit --pid \$\$ --nproc=\$((threads + 3))
				fi
				exec $PWD/dash "\$@"
			END
			chmod +x limited-sh
			mount --bind limited-sh /bin/sh
		`,
		allowedErrors: runnerRefuses("no more processes"),
	},
	{name: "shm-noexec", setup: withOwnShm + `mount -o remount,bind,noexec /dev/shm`},
}

var damagedHosts = []host{
	{
		name: "shm-missing",
		setup: `
			mkdir -p dev
			mount -t tmpfs -o mode=755 tmpfs dev
			for device in null zero full random urandom tty; do
				: >dev/$device
				mount --bind /dev/$device dev/$device
			done
			ln -s /proc/self/fd dev/fd
			mount --rbind dev /dev
		`,
	},
	{
		name:          "tmp-emptied",
		fault:         `until rm -rf "$TMPDIR"/* "$TMPDIR"/.[!.]*; do :; done 2>/dev/null`,
		allowedErrors: map[jobKind]string{recoveryJob: outputIsMissing, idempotentJob: outputIsMissing},
	},
	{
		// The agent's program has another path after each restart.
		name: "moved",
		setup: `
			mkdir agent-$$
			ln -s "$agent" agent-$$/consul
			agent=$PWD/agent-$$/consul
		`,
	},
}

var containerHosts = []host{
	{name: "container", setup: withOwnShm + inContainer, allowedErrors: commandsDieWithAgent},
	{name: "container-shm", setup: inContainer, allowedErrors: commandsDieWithAgent},
	{
		name:          "foreign-proc",
		setup:         withOwnShm + inPIDNamespace,
		allowedErrors: runnerRefuses("no /proc of its own"),
	},
}

var hostsWithOddSettings = []host{
	{name: "proc-pids-only", setup: `mount -t proc -o subset=pid proc /proc`},
	{name: "shm-read-only", setup: `mount -t tmpfs -o ro tmpfs /dev/shm`},
	{
		name: "shm-full",
		setup: `
			mount -t tmpfs -o size=4k tmpfs /dev/shm
			echo >/dev/shm/full
		`,
		allowedErrors: map[jobKind]string{scriptJob: "not run: .*disk full"},
	},
	{name: "small-files", setup: `ulimit -f 64`},
	{name: "umask", setup: `umask 777`},
	{name: "nohup", setup: `trap '' HUP INT QUIT PIPE CHLD TERM USR1 ALRM`},
	{
		name: "tmp-named-oddly",
		setup: `
			export TMPDIR="$PWD/a  b'\"*\$x"
			mkdir -p "$TMPDIR"
		`,
	},
	{
		name: "environment",
		setup: `
			export IFS=/-x ENV=/no/such CDPATH=/:/tmp PS4='$(echo oops)'
			export POSIXLY_CORRECT=1 GREP_OPTIONS=-v LC_ALL=tr_TR.UTF-8
			unset HOME
		`,
	},
	{
		// Only the variables are left that the jobs and devcluster need.
		name: "empty-environment",
		setup: `
			become="env -i DIR=$DIR HOST=$HOST SLEEP_MARKER=$SLEEP_MARKER"
			become="$become CONSULEXEC_DEVCLUSTER=$CONSULEXEC_DEVCLUSTER"
		`,
	},
	{
		name:  "shell-options",
		setup: withBashAsSh + `become="env SHELLOPTS=errexit:nounset:noclobber:noglob:pipefail"`,
	},
	{name: "user-namespace", setup: withReachableAgent + `become="unshare --user --map-root-user"`},
}

// On noisyHosts, shells and other programs print the startupWarnings.
var noisyHosts = []host{
	{name: "locale", setup: withBashAsSh + `export LC_ALL=xx_XX.UTF-8`},
	{name: "preload", setup: `export LD_PRELOAD=/usr/lib/no-such-library.so`},
	{
		// The agent's environment has functions that replace utilities, and one with a name
		// that is invalid for /bin/sh.
		name: "functions",
		setup: withBashAsSh + `
			cat >functions <<-'END'
				ls() { command ls -l "$@"; }
				grep() { command grep --color=always "$@"; }
				up-to-date() { :; }
				export -f ls grep up-to-date
				exec "$@"
			END
			become="bash functions"
		`,
	},
	{
		name: "directory-gone",
		setup: `
			mkdir -p gone
			cd gone
			rmdir ../gone
		`,
	},
}
