# A "workspace" is a directory from which a script runs, or in which the files that a script has
# left ("leftovers") are kept for a day. The runner and the sweeper share this file.
#
#   PLACE/.consulexec-ID.work/script.d/run/bin/script-XXXXXXXX
#
# A workspace may outlast the run's state directory, which expires sooner and which a reboot may
# remove. So it has markers of its own (see state.sh), beside script.d:
#
#   claimed           the process that created this marker may use the workspace
#   supervisor-PID, session-PID, outcome-OUTCOME
#                     as in the state directory
#   owner-SUM         the checksum of the agent
#   host-NAME         the machine or container of those PIDs; a home directory may be shared
#   kept              script.d has leftovers, and stays until the workspace is a day old
. ./variables.sh

# try_own_places FUNCTION DIRECTORY: calls FUNCTION with each place besides TMPDIR that may be private
# and writable, until one call succeeds. DIRECTORY is the agent's working directory. Workspaces
# in ../workspace.go has the same list.
try_own_places() {
	for cx_own_place in /var/lib /var/cache /root "${STATE_DIRECTORY%%:*}" "${CACHE_DIRECTORY%%:*}" \
		"$HOME" "$2"; do
		# The home of Consul's user is often /etc/consul.d, which is no place for scripts or data.
		case $cx_own_place in
		/etc | /etc/*) ;;
		/?*) ! "$1" "$cx_own_place" || return 0 ;;
		esac
	done
	return 1
}

# is_private_place PATH: succeeds if only our user and root can write to the directory PATH and to
# the directories above it. The status is 2 if it cannot tell. Use cx_real_place instead of PATH
# afterwards, because another user might be able to replace a link in PATH.
# Reads: cx_uid
# Sets: cx_real_place
is_private_place() {
	cx_real_place=$(cd -P "$1" && pwd) || return 2

	cx_ancestor=$cx_real_place
	set --
	while [ -n "$cx_ancestor" ]; do
		set -- "$cx_ancestor" "$@"
		cx_ancestor=${cx_ancestor%/*}
	done

	# Check from the top down, so that no other user can change a directory that has passed.
	read_uid
	cx_unsafe=$(exec find / "$@" -prune \( \
		! -type d -o -perm -020 -o -perm -002 -o ! -user 0 ! -user "$cx_uid" \) -print) || return 2
	[ -z "$cx_unsafe" ]
}

# make_workspace PLACE TAG: creates a workspace without script.d. TAG is consulexec-ID. The status is
# 1 if our user may not create directories in PLACE, and 2 if there is no room or no process for it.
# Reads: cx_checksum, cx_host
# Sets: cx_workspace
make_workspace() {
	# The first name is the same on all nodes. Another agent or another user may have taken it.
	for cx_workspace in "$1/.$2.work" "$1/.$2.$cx_checksum.$$.work"; do
		cx_workspace_error=$(
			export LC_ALL=C
			exec_mkdir_private "$cx_workspace" 2>&1
		)
		cx_workspace_status=$?
		[ "$cx_workspace_status" = 0 ] || continue
		(may_hold_script "$1" "${cx_workspace##*/}") 6<"$cx_workspace/" || continue
		true >"$cx_workspace/claimed" || continue

		# The sweeper looks for the supervisor only after it has seen the other two markers.
		read_host
		true >"$cx_workspace/supervisor-$$" || return 2
		true >"$cx_workspace/host-$cx_host"
		true >"$cx_workspace/owner-$cx_checksum" || return 2
		return 0
	done

	if [ "$cx_workspace_status" != 1 ] || contains "$cx_workspace_error" 'No space'; then
		return 2
	fi
	return 1
}

# read_host: reads the host name, which is empty if /proc hides it.
# Sets: cx_host
read_host() {
	read -r cx_host </proc/sys/kernel/hostname || cx_host=''
}

# may_hold_script PLACE NAME: succeeds if fd 6 is open on PLACE/NAME, and that is a private
# directory of our user. Call it in a subshell, because a failed redirection may end the shell.
may_hold_script() {
	(is_open_directory 6 "$@") || return 1
	[ -n "$(exec_find_private /proc/self/fd/6/. -prune)" ]
}

# name_script TAG: computes the name of the script's file. script.sh explains it.
# Sets: cx_script_name
name_script() {
	cx_script_name=${1#*-}
	cx_script_name=script-${cx_script_name%%-*}
}

# has_leftovers DIRECTORY TAG: succeeds if there is anything below DIRECTORY besides directories and
# the script. It also succeeds if find cannot read a directory, which sudo may have created.
# Reads: cx_script_name
has_leftovers() {
	[ -d "$1" ] || return 1
	name_script "$2"
	cx_leftovers=$(exec find "$1" -xdev ! -type d ! -name "$cx_script_name")
	[ $? = 1 ] || [ -n "$cx_leftovers" ]
}

# move_leftovers DIRECTORY TAG: moves the leftovers from a script's top directory to script.d in a
# new workspace, and fails if it cannot. The script and the directories stay where they are, because a
# background process may still need them, and no other user may take their names yet.
# Reads: cx_script_name, cx_tmp, cx_workspace
move_leftovers() {
	has_no_mount "$2" && lock_tree "$1" || return 1
	name_script "$2"

	# /var/tmp is meant to outlast a reboot, so it is the first choice if it is on a disk.
	cx_first_store=/var/tmp
	! is_in_memory /var/tmp || cx_first_store=$cx_tmp

	for cx_store in "$cx_first_store" "$cx_tmp" /var/tmp; do
		[ -r "$cx_store/." ] || continue # the sweeper has to list it
		! contains "$(cd -P "$cx_store" && pwd)/" /dev/shm/ || continue
		make_workspace "$cx_store" "$2" || continue

		if cp -a "$1" "$cx_workspace/script.d" && true >"$cx_workspace/kept"; then
			find "$1" ! -type d ! -name "$cx_script_name" -exec rm -f {} +
			return 0
		fi
		rm -rf "$cx_workspace"
	done
	return 1
}

# is_in_memory DIRECTORY: succeeds if DIRECTORY is known to be on a file system that has no disk.
# Reads: cx_mount_id
is_in_memory() {
	read_mount_id 9<"$1/" || return 1
	GREP_OPTIONS='' grep -Eq "^$cx_mount_id .* - (tmpfs|ramfs) " /proc/self/mountinfo
}

# has_no_mount TAG: succeeds if no file system is mounted in a directory of the run. rm would empty
# such a file system. Only grep's status 1 proves that there is none.
has_no_mount() {
	GREP_OPTIONS='' grep -qF "/.$1" /proc/self/mounts
	[ $? = 1 ]
}

# lock_tree PATH: locks other users out of a directory that a script has used. It fails if another
# user can write to a directory in the tree, and chown and chmod cannot change that. Such a user could
# replace a subdirectory with a link while rm is running, and the rm of busybox would follow the link.
# Reads: cx_uid
lock_tree() {
	# find locks other users out of each directory before it descends into that directory, so the
	# paths below cannot change. The new mode also lets rm empty a directory that was read-only.
	read_uid
	cx_still_open=$(exec find "$1" -type d \
		\( ! -user 0 ! -user "$cx_uid" -o -perm -020 -o -perm -002 \
		-o -user "$cx_uid" ! -perm -700 \) \
		! \( -exec chown "$cx_uid" {} \; -exec chmod 700 {} \; \) -print -prune)

	# Status 1 means that find could not read one of root's directories. rm cannot read it either.
	[ $? -le 1 ] && [ -z "$cx_still_open" ]
}
