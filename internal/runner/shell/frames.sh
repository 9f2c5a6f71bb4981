# Frames are what the runner prints around the command's output. ../trailer.go reads them, and
# has their order. A frame is a NUL byte, "consulexec-ID ", a text, and another NUL byte.
. ./variables.sh

# print_frame TEXT: prints a frame to the agent. It fails if the agent is gone.
# Reads: cx_run_id
print_frame() {
	printf '\000consulexec-%s %s\000' "$cx_run_id" "$1" >&3
}

# print_begin: prints the empty frame that precedes the output, unless it has been printed. The
# client ignores what comes before it, such as the warnings of a shell that starts.
# Sets: cx_has_begun
print_begin() {
	[ -n "$cx_has_begun" ] || print_frame ''
	cx_has_begun=yes
}

# print_trailer OUTCOME: prints the separate standard error, if any, and then the trailer: the
# outcome and the flags that are set. If it fails there is no trailer, so the client asks again.
print_trailer() {
	print_stderr || return 1

	cx_trailer=$1
	for cx_flag in killed timed_out output_held survivors over_limit output_lost start_failed; do
		if state_has "$cx_flag"; then
			cx_trailer=$cx_trailer,$cx_flag
		fi
	done
	print_frame "$cx_trailer"
}

# print_stderr: prints a frame with the length of the separate standard error, and then that
# many bytes. It prints nothing if there are none, and fails if it cannot print them.
# Reads: cx_tmp_state
print_stderr() {
	if [ ! -s "$cx_tmp_state/stderr" ]; then
		# Only the copy in TMPDIR has the file, and another program may have emptied that.
		if state_has has_stderr; then
			state_put output_lost
		fi
		return 0
	fi

	cx_stderr_size=$(wc -c <"$cx_tmp_state/stderr") || return 1
	print_frame "stderr $cx_stderr_size" || return 1
	head -c "$cx_stderr_size" "$cx_tmp_state/stderr" >&3
}
