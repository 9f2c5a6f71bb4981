# How a job ends that cannot do its work.
. ./variables.sh

# refuse [REASON]: ends the job with status 126. A start reports that the command has not run,
# unless it may have. Any other job prints nothing. Without a reason, the job could not fork or
# create a file. This is also the EXIT trap, so it must not fork before it has reported.
# Reads: cx_action, cx_has_begun, cx_shm_state, cx_tmp, cx_tmp_state
refuse() {
	trap - EXIT
	[ "$cx_action" = start ] || exit 126

	# child.sh creates "session" and then looks for "start_failed". Here the order is the other
	# way round, so at least one of the two sees the other's marker.
	state_put start_failed
	if state_get session; then
		exit 126
	fi

	# The command may have run, and removed the state directory.
	if [ -n "$cx_has_begun" ] && ! state_get supervisor; then
		exit 126
	fi

	print_begin
	printf 'consulexec: not run: %s\n' \
		"${1:-its user can make no more processes, or files in $cx_tmp}" >&3
	print_frame 126-,start_failed
	state_put outcome-126-
	rm -f "$cx_tmp_state/payload" "$cx_shm_state/script" "$cx_shm_state/stdin" \
		"$cx_shm_state/variables"
	exit 126
}
