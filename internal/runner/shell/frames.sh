# Frames are the messages that the runner prints around the command's output. A frame consists of a
# NUL byte, "consulexec-ID ", a text, and another NUL byte. ../trailer.go parses the frames, and
# documents their order.
. ./variables.sh

# print_frame TEXT: prints a frame to the agent. It fails if the agent is gone.
# Reads: cx_run_id
print_frame() {
	printf '\000consulexec-%s %s\000' "$cx_run_id" "$1" >&3
}

# print_begin: prints the empty frame that precedes the output, unless this job has already printed
# it. The client discards the text before this frame, such as a shell's start-up warnings.
# Sets: cx_has_begun
print_begin() {
	[ -n "$cx_has_begun" ] || print_frame ''
	cx_has_begun=yes
}

# print_trailer OUTCOME: prints the separate standard error, if any, and then the trailer, which is
# a frame with the outcome and the flags that are set. If print_trailer fails, the job has no
# trailer, so the client queries the node again.
# Reads: cx_is_stderr_cut, cx_shm_state, cx_tmp_state
print_trailer() {
	print_stderr || return 1

	cx_trailer=$1
	for cx_flag in killed timed_out output_held survivors over_limit output_lost start_failed \
		files_left files_unsaved; do
		if state_has "$cx_flag"; then
			cx_trailer=$cx_trailer,$cx_flag
		fi
	done

	# On a full disk, the file exists but is empty.
	cx_files_dir=''
	for cx_copy in "$cx_shm_state" "$cx_tmp_state"; do
		[ ! -s "$cx_copy/files_left" ] || IFS='' read -r cx_files_dir <"$cx_copy/files_left"
	done
	print_frame "$cx_trailer${cx_is_stderr_cut:+,stderr_cut}${cx_files_dir:+:$cx_files_dir}"
}

# print_stderr: prints a frame with the length of the separate standard error, and then that many
# bytes. It prints nothing if standard error is empty, and fails if it cannot print the bytes.
# Reads: cx_stderr_file, cx_stderr_size, cx_tmp_state
# Sets: cx_is_stderr_cut
print_stderr() {
	cx_is_stderr_cut=''
	if [ ! -s "$cx_tmp_state/stderr" ]; then
		# The file is kept only in the TMPDIR copy of the state directory. If the marker says that
		# the file had content, another program may have emptied TMPDIR since.
		if state_has has_stderr; then
			state_put output_lost
		fi
		return 0
	fi

	choose_stderr || return 1
	print_frame "stderr $cx_stderr_size" || return 1
	head -c "$cx_stderr_size" "$cx_stderr_file" >&3
}

# choose_stderr: decides which file of stderr.sh this job sends, and how many of its bytes. It fails
# if it cannot measure the file.
# Reads: cx_action, cx_tmp_state
# Sets: cx_is_stderr_cut, cx_stderr_file, cx_stderr_size
choose_stderr() {
	cx_stderr_file=$cx_tmp_state/stderr.long
	cx_stderr_limit=4194304

	if [ ! -e "$cx_stderr_file" ]; then
		# A release that writes only the short file started the command. It replaces the middle by a
		# line if there is more than 64 KiB, but not while a child holds standard error open.
		cx_stderr_file=$cx_tmp_state/stderr
		cx_stderr_size=$(wc -c <"$cx_stderr_file") || return 1
		if [ "$cx_stderr_size" -gt 65536 ] || { [ "$cx_stderr_size" = 65536 ] && state_has abandoned; }; then
			cx_is_stderr_cut=yes
		fi
		return 0
	fi

	if [ "$cx_action" = kill ]; then
		cx_stderr_limit=65536 # the client is waiting for the trailer: MaxKillStderr in ../stderr.go
	elif [ -e "$cx_tmp_state/stderr.ends" ]; then
		cx_is_stderr_cut=yes
		cx_stderr_file=$cx_tmp_state/stderr.ends
		cx_stderr_size=$(wc -c <"$cx_stderr_file") || return 1
		return 0
	fi

	cx_stderr_size=$(wc -c <"$cx_stderr_file") || return 1
	if [ "$cx_stderr_size" -gt "$cx_stderr_limit" ]; then
		cx_is_stderr_cut=yes
		cx_stderr_size=$cx_stderr_limit
	fi
}
