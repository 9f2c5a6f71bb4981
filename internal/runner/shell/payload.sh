# The payload contains the parts of a job that must not appear in the arguments of a process, or do
# not fit there. The agent writes the payload to a file rexec* in TMPDIR, but does not tell the job
# the name of that file. The payload consists of these parts:
#
#   header      the line "consulexec-ID"
#   script      cx_script_size bytes
#   stdin       cx_stdin_size bytes
#   variables   the rest: shell text that changes the directory, exports variables and appends
#               arguments
. ./variables.sh

# unpack_payload: splits the payload into the files script, stdin and variables in the state
# directory. It refuses the job if a file is incomplete, or if the variables cannot be set.
# Reads: cx_shm, cx_tmp, cx_tmp_state
unpack_payload() {
	# The payload needs a state directory in TMPDIR. To move the file to /dev/shm, mv would copy it,
	# and the copy would belong to our user even if the original was another user's.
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

# choose_payload_place: chooses where to unpack the payload. That is TMPDIR if TMPDIR is private
# or /dev/shm is unusable. Otherwise it is /dev/shm, because commands are less likely to empty that.
# Reads: cx_shm, cx_shm_state, cx_tmp, cx_tmp_state
# Sets: cx_payload_state
choose_payload_place() {
	is_private_place "$cx_tmp"
	cx_privacy=$?
	[ "$cx_privacy" -le 1 ] || refuse

	if [ "$cx_privacy" = 1 ] && is_same_file "$cx_shm_state/.." "$cx_shm"; then
		cx_payload_state=$cx_shm_state
	else
		cx_payload_state=$cx_tmp_state
	fi
}

# take_payload: finds the agent's payload file and puts it into the state directory. It fails if
# there is no such file. The size must match exactly, because an agent whose disk is full runs the
# job even though the file is incomplete.
# Reads: cx_payload_size, cx_tmp
take_payload() {
	exec_find_private "$cx_tmp/." ! -name . -prune -name 'rexec*' -type f \
		-size "${cx_payload_size}c" | take_first_payload
}

# take_first_payload: reads paths from its input, and puts the first file with this run's header
# into the state directory. It fails if there is no such file. It is the last stage of a pipeline.
#
# Agents that share a TMPDIR write identical files, and each agent removes its file when its job
# ends. A job can therefore count only on its own agent's file, and no other job may move that file
# away. But a job cannot tell which file is its own, unless all the others are gone. So it makes a
# hard link to the first candidate that still exists. If that is the last candidate, the others are
# gone and the file must be the job's own, so the job moves it instead.
# Reads: cx_tmp, cx_tmp_state
take_first_payload() {
	set --
	while read -r cx_candidate; do
		# If a name contains a newline, the part after it arrives as a line of its own, and would
		# name a file in the working directory. Skip such lines.
		[ "${cx_candidate%/*}" = "$cx_tmp/." ] || continue
		open_payload "$cx_candidate" || continue
		set -- "$@" "$cx_candidate"
		cx_last=$cx_candidate
	done

	for cx_candidate in "$@"; do
		open_payload "$cx_candidate" || continue

		# If a hard link is not possible, moving the file is better than refusing the job. If the
		# file is gone, both ln and mv fail.
		if [ "$cx_candidate" = "$cx_last" ] || ! ln "$cx_candidate" "$cx_tmp_state/payload"; then
			mv "$cx_candidate" "$cx_tmp_state/payload" || continue
		fi

		# Check the file again. It may have been removed since find saw it, and another user may
		# have taken its name. If the name is now a mount point, some versions of mv make a copy,
		# which belongs to our user.
		is_same_file /proc/self/fd/6 "$cx_tmp_state/payload" || return 1
		[ -n "$(exec_find_private "$cx_tmp_state/payload" -prune -type f)" ]
		return $?
	done
	return 1
}

# open_payload PATH: opens a file as fd 6, and succeeds if it has this run's header.
# Reads: cx_run_id, cx_tmp
open_payload() {
	# The file may have been removed since find saw it. Another user may then have created a FIFO
	# with the same name, and opening that would block.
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

	# Positions count from 1. The header is 12 bytes longer than the ID.
	cx_script_at=$((${#cx_run_id} + 13))
	cx_stdin_at=$((cx_script_at + cx_script_size))
	cx_variables_at=$((cx_stdin_at + cx_stdin_size))

	print_payload_part "$cx_script_at" "$cx_script_size" >"$cx_payload_state/script" || return 1
	print_payload_part "$cx_stdin_at" "$cx_stdin_size" >"$cx_payload_state/stdin" || return 1
	tail "-c+$cx_variables_at" <"$cx_tmp_state/payload" >"$cx_payload_state/variables" || return 1

	# The status of print_payload_part's pipeline does not show whether tail failed, so check the sizes.
	cx_written=$(cat "$cx_payload_state/script" "$cx_payload_state/stdin" | wc -c)
	[ "$cx_written" = $((cx_script_size + cx_stdin_size)) ]
}

# print_payload_part POSITION SIZE: prints a part of the payload. It fails if it cannot write.
# Reads: cx_tmp_state
print_payload_part() {
	[ "$2" != 0 ] || return 0
	tail "-c+$1" <"$cx_tmp_state/payload" | head -c "$2"
}

# try_variables: sets the command's variables as child.sh will do later. Call it in a subshell. It
# fails if the shell rejects a variable, as bash rejects UID, or cannot enter the command's directory.
# Reads: cx_payload_state
try_variables() {
	# Source the file through a descriptor, so that an error message shows the same path on each node.
	exec 9<"$cx_payload_state/variables"
	set -e
	# shellcheck source=/dev/null # ../job.go has written it
	. /proc/self/fd/9
}
