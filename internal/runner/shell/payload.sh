# The payload has what must not be in the arguments of a process, or does not fit there. The
# agent has written it to a file rexec* in TMPDIR, but does not say which. Its parts are:
#
#   header      the line "consulexec-ID"
#   script      cx_script_size bytes
#   stdin       cx_stdin_size bytes
#   variables   the rest: shell text that changes the directory, exports variables and appends
#               arguments
. ./variables.sh

# unpack_payload: turns the payload into the files script, stdin and variables in the state
# directory. It refuses the job if they are not complete, or if the variables cannot be set.
# Reads: cx_shm, cx_tmp, cx_tmp_state
unpack_payload() {
	# Into /dev/shm, mv would copy the file. Even another user's would then belong to us.
	if ! is_same_file "$cx_tmp_state/.." "$cx_tmp"; then
		refuse "no state directory in $cx_tmp: is that full or unreadable, or is the name taken?"
	fi

	choose_payload_place
	if ! take_payload || ! (split_payload); then
		cx_problem="its script, input or environment is incomplete in $cx_tmp and $cx_shm"
		refuse "$cx_problem: is a disk full, or are there too many processes?"
	fi
	rm "$cx_tmp_state/payload"

	cx_problem=$( (try_variables) 2>&1) || case $? in
	126) refuse "$cx_problem" ;; # from changeDir in ../job.go, whose message names the directory
	*) refuse "its environment: $cx_problem" ;;
	esac
}

# choose_payload_place: chooses TMPDIR if it is private, and otherwise /dev/shm if that is usable.
# Only a private TMPDIR is out of the reach of other users: Node.js and other tools search all
# directories above a script. Of the two shared places, commands are less likely to empty /dev/shm.
# Reads: cx_shm, cx_shm_state, cx_tmp, cx_tmp_state
# Sets: cx_payload_place, cx_payload_state
choose_payload_place() {
	# The script's path must have no links, because another user might be able to replace one.
	if ! cx_real_tmp=$(cd -P "$cx_tmp" && pwd); then
		refuse
	fi

	if ! is_private_path "$cx_real_tmp" && is_same_file "$cx_shm_state/.." "$cx_shm"; then
		cx_payload_place=$cx_shm
		cx_payload_state=$cx_shm_state
	else
		cx_payload_place=$cx_real_tmp
		cx_payload_state=$cx_tmp_state
	fi
}

# is_private_path PATH: succeeds if only our user and root can write to a directory and to all
# directories above it, and none of them is a link. If it cannot tell, it refuses the job.
# Reads: cx_uid
is_private_path() {
	cx_ancestor=$1
	set --
	while [ -n "$cx_ancestor" ]; do
		set -- "$cx_ancestor" "$@"
		cx_ancestor=${cx_ancestor%/*}
	done

	# From the top down, so that nobody else can change what has passed.
	read_uid
	cx_unsafe=$(exec find / "$@" -prune \( \
		! -type d -o -perm -020 -o -perm -002 -o ! -user 0 ! -user "$cx_uid" \) -print) || refuse
	[ -z "$cx_unsafe" ]
}

# take_payload: puts the agent's file into the state directory, and fails if there is none. An
# agent whose disk is full runs the job all the same, so the size has to be exact.
# Reads: cx_payload_size, cx_tmp
take_payload() {
	exec_find_private "$cx_tmp/." ! -name . -prune -name 'rexec*' -type f \
		-size "${cx_payload_size}c" | take_first_payload
}

# take_first_payload: reads paths, and takes the first file with this run's header. It fails if
# there is none. It is the last stage of a pipeline.
#
# Agents that share a TMPDIR have equal files, and each removes its own when its job ends. So a job
# can rely only on its own file, which no other job may move. It cannot tell which that is, unless
# all others have gone. So it makes a hard link, unless it has come to the last candidate.
# Reads: cx_tmp, cx_tmp_state
take_first_payload() {
	set --
	while read -r cx_candidate; do
		# After a newline in a name, the rest would be a file in the working directory.
		[ "${cx_candidate%/*}" = "$cx_tmp/." ] || continue
		open_payload "$cx_candidate" || continue
		set -- "$@" "$cx_candidate"
		cx_last=$cx_candidate
	done

	for cx_candidate in "$@"; do
		open_payload "$cx_candidate" || continue

		# Without hard links, moving is better than refusing. If the file has gone, both fail.
		if [ "$cx_candidate" = "$cx_last" ] || ! ln "$cx_candidate" "$cx_tmp_state/payload"; then
			mv "$cx_candidate" "$cx_tmp_state/payload" || continue
		fi

		# Since find saw the file, it may have gone, and another user may have taken its name.
		# If that is a mount point, some versions of mv make a copy, which belongs to us.
		is_same_file /proc/self/fd/6 "$cx_tmp_state/payload" || return 1
		[ -n "$(exec_find_private "$cx_tmp_state/payload" -prune -type f)" ]
		return $?
	done
	return 1
}

# open_payload PATH: opens a file as fd 6, and succeeds if it has this run's header.
# Reads: cx_run_id, cx_tmp
open_payload() {
	# If the file has gone since find saw it, another user's FIFO may have its name, and would
	# block.
	is_ours "$1" || return 1

	command exec 6<"$1" || return 1
	is_on_mount_of 6 "$cx_tmp" || return 1
	read -r cx_header <&6 || return 1
	[ "$cx_header" = "consulexec-$cx_run_id" ]
}

# split_payload: writes the three parts to their files, and fails if one is incomplete. Call it
# in a subshell.
# Reads: cx_payload_state, cx_run_id, cx_script_size, cx_stdin_size, cx_tmp_state
split_payload() {
	umask 077

	# Positions count from 1. Besides the ID, the header has 12 bytes.
	cx_script_at=$((${#cx_run_id} + 13))
	cx_stdin_at=$((cx_script_at + cx_script_size))
	cx_variables_at=$((cx_stdin_at + cx_stdin_size))

	print_payload_part "$cx_script_at" "$cx_script_size" >"$cx_payload_state/script" || return 1
	print_payload_part "$cx_stdin_at" "$cx_stdin_size" >"$cx_payload_state/stdin" || return 1
	tail "-c+$cx_variables_at" <"$cx_tmp_state/payload" >"$cx_payload_state/variables" || return 1

	# The status of a pipeline does not show that its tail has failed.
	cx_written=$(cat "$cx_payload_state/script" "$cx_payload_state/stdin" | wc -c)
	[ "$cx_written" = $((cx_script_size + cx_stdin_size)) ]
}

# print_payload_part POSITION SIZE: prints a part of the payload. It fails if it cannot write.
# Reads: cx_tmp_state
print_payload_part() {
	[ "$2" != 0 ] || return 0
	tail "-c+$1" <"$cx_tmp_state/payload" | head -c "$2"
}

# try_variables: sets the command's variables as child.sh will, and fails if the shell does not
# allow one, such as UID in bash, or cannot enter the command's directory. Call it in a subshell.
# Reads: cx_payload_state
try_variables() {
	# An error message then has the same path on each node.
	exec 9<"$cx_payload_state/variables"
	set -e
	# shellcheck source=/dev/null # ../job.go has written it
	. /proc/self/fd/9
}
