//go:build long

package integration

func init() {
	hosts = append(hosts,
		// Utilities and shells.
		host{name: "bash", setup: bash},
		host{name: "busybox-1.33", setup: busybox + `
			rm bin/dd
			cat >bin/dd <<'END'
#!/bin/bash
for a; do case $a in iflag=*count_bytes*) echo "dd: invalid argument '${a#*=}' to 'iflag'" >&2; exit 1;; esac; done
exec busybox dd "$@"
END
			chmod +x bin/dd`},
		host{name: "uutils", setup: `u=/usr/lib/cargo/bin/coreutils; [ -x $u/dd ]; mkdir -p bin
			cat >bin/tail <<END # as in Ubuntu 25.10, it opens its standard input anew
#!/bin/bash
[ -f "\${@: -1}" ] || set -- "\$@" /proc/self/fd/0
exec $u/tail "\$@"
END
			chmod +x bin/tail; PATH=$PWD/bin:$u:$PATH`},

		// Users.
		host{name: "user-plain", setup: asUser},
		host{name: "setuid", setup: asUser + setuid, as: "private/setpriv --reuid=0", but: untouchable},

		// Hardening.
		host{name: "hidepid", setup: hidepid + asUser},
		host{name: "hidepid-sudo", setup: hidepid + asUser, as: "sudo -n"},
		host{name: "hidepid-setuid", setup: hidepid + asUser + setuid, as: "private/setpriv --reuid=0", but: untouchable},
		host{name: "capability", setup: asUser + capability},
		host{name: "hidepid-capability", setup: hidepid + asUser + capability},
		host{name: "private-tmp", setup: `mount -t tmpfs tmpfs "$TMPDIR"`, but: map[string]string{"recovery": missing}},
		host{name: "read-only", setup: `for d in "$PWD" "$DIR"; do mount --bind "$d" "$d"; done; cd "$PWD"
			mount --bind tmp tmp; mount -o remount,bind,ro "$TMPDIR"; mount -o remount,bind,ro /`,
			but: map[string]string{"script": "TMPDIR"}},
		host{name: "tmp-denied", setup: asUser + `chown 0 tmp; chmod 755 tmp`, but: map[string]string{"script": "TMPDIR"}},
		host{name: "tmp-noexec", setup: `mount --bind tmp tmp; mount -o remount,bind,noexec "$TMPDIR"`},
		host{name: "tmp-full", setup: `mount -t tmpfs -o size=16k tmpfs "$TMPDIR"; head -c 16384 /dev/zero >"$TMPDIR/full"`,
			but: map[string]string{"script": "not run: .*disk full", "recovery": missing, "ID": missing}},
		host{name: "no-new-privileges", setup: asUser + `become="$become --no-new-privs"`},
		host{name: "few-processes", setup: `u=61234; ` + asUser + `[ -e dash ] || cp /bin/dash .
			cat >few <<END
#!$PWD/dash
[ -n "\$LIMITED" ] || { export LIMITED=1; prlimit --pid \$\$ --nproc=\$((\$(ls /proc/\$PPID/task | wc -l) + 3)); }
exec $PWD/dash "\$@"
END
			chmod +x few; mount --bind few /bin/sh`,
			but: map[string]string{
				"script": "no more processes", "time limit": "no more processes", "output limit": "no more processes",
				"cancel": "no more processes", "recovery": "no more processes", "ID": "no more processes",
			}},

		// Faults.
		host{name: "shm-noexec", setup: ownShm + `mount -o remount,bind,noexec /dev/shm`},
		host{name: "shm-missing", setup: `mkdir -p dev; mount -t tmpfs -o mode=755 tmpfs dev
			for d in null zero full random urandom tty; do : >dev/$d; mount --bind /dev/$d dev/$d; done
			ln -s /proc/self/fd dev/fd; mount --rbind dev /dev`},
		host{name: "tmp-emptied", fault: `until rm -rf "$TMPDIR"/* "$TMPDIR"/.[!.]*; do :; done 2>/dev/null`,
			but: map[string]string{"recovery": missing, "ID": missing}},
		host{name: "moved", setup: `mkdir agent-$$; ln -s "$agent" agent-$$/consul; agent=$PWD/agent-$$/consul`},
		host{name: "container", setup: ownShm + `exec 8>lock; flock 8; become="unshare --pid --fork --kill-child --mount-proc"`,
			but: map[string]string{"recovery": "killed|no trace"}},
		host{name: "container-shm", setup: `exec 8>lock; flock 8; become="unshare --pid --fork --kill-child --mount-proc"`,
			but: map[string]string{"recovery": "killed|no trace"}},
		host{name: "foreign-proc", setup: ownShm + `exec 8>lock; flock 8; become="unshare --pid --fork --kill-child"`,
			but: map[string]string{"script": foreign, "time limit": foreign, "output limit": foreign, "cancel": foreign, "recovery": foreign, "ID": foreign}},

		// Limits and settings.
		host{name: "proc-pids-only", setup: `mount -t proc -o subset=pid proc /proc`},
		host{name: "shm-read-only", setup: `mount -t tmpfs -o ro tmpfs /dev/shm`},
		host{name: "shm-full", setup: `mount -t tmpfs -o size=4k tmpfs /dev/shm; echo >/dev/shm/full`,
			but: map[string]string{"script": "not run: .*disk full"}},
		host{name: "small-files", setup: `ulimit -f 64`},
		host{name: "umask", setup: `umask 777`},
		host{name: "nohup", setup: `trap '' HUP INT QUIT PIPE CHLD TERM USR1 ALRM`},
		host{name: "tmp-named-oddly", setup: `mkdir -p "a  b'\"*\$x"; export TMPDIR="$PWD/a  b'\"*\$x"`},
		host{name: "environment", setup: `export IFS=/-x ENV=/no/such CDPATH=/:/tmp POSIXLY_CORRECT=1 GREP_OPTIONS=-v LC_ALL=tr_TR.UTF-8 PS4='$(echo oops)'; unset HOME`},
		host{name: "empty-environment", setup: `become="env -i DIR=$DIR HOST=$HOST NAP=$NAP CONSULEXEC_DEVCLUSTER=$CONSULEXEC_DEVCLUSTER"`},
		host{name: "shell-options", setup: bash + `; become="env SHELLOPTS=errexit:nounset:noclobber:noglob:pipefail"`},
		host{name: "user-namespace", setup: `become="unshare --user --map-root-user"`},

		// Noise.
		host{name: "locale", setup: bash + `; export LC_ALL=xx_XX.UTF-8`},
		host{name: "preload", setup: `export LD_PRELOAD=/usr/lib/no-such-library.so`},
		host{name: "functions", setup: bash + `
			cat >functions <<'END'
ls() { command ls -l "$@"; }
grep() { command grep --color=always "$@"; }
up-to-date() { :; }
export -f ls grep up-to-date
exec "$@"
END
			become="bash functions"`},
		host{name: "directory-gone", setup: `mkdir -p gone; cd gone; rmdir ../gone`},
	)
}

// untouchable is for hosts whose commands go on as root: their own user can't end them.
var untouchable = map[string]string{"time limit": "timed out.* could not be killed", "cancel": "could not be killed"}

const (
	missing = "output is missing"
	foreign = "no /proc of its own"
)

// Parts of setup.
const (
	bash = `mount --bind /bin/bash /bin/sh`

	// setuid makes a program that runs others as root. Nobody outside of the host sees it.
	setuid = `mkdir -p private; mount -t tmpfs -o mode=755 tmpfs private; cp /usr/bin/setpriv private; chmod 4755 private/setpriv`

	hidepid = `mount -t proc -o hidepid=2 proc /proc; `

	// capability gives the agent's program a right, as for DNS at port 53. The processes of
	// its own user then may not look into it.
	capability = `cp "$agent" capable; setcap cap_net_bind_service=+ep capable; agent=$PWD/capable`
)
