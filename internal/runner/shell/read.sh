# Reads. A read is a status query of somebody who only looks at a run, and must not affect it. So it
# never takes the claim, records no outcome, and supersedes no query. Nothing supersedes it either,
# so it ends by itself after a while, in case its client has gone.
. ./variables.sh

# answer_reader: is the action "read". It ends the job.
# Reads: cx_dispatch
# Sets: cx_waits_left
answer_reader() {
	# open_state may have created the state directory. It gets the run's retention time, so that no
	# sweeper removes it under a start that is still to come.
	record_retention
	trap - EXIT
	start_sweeper

	forget_old_readers
	state_claim "reader-$cx_dispatch" || exit_silently

	# The read may have overtaken the start.
	state_has claimed || sleep 2
	state_has claimed || end_read never_started

	cx_waits_left=120 # about a minute: ReadLimit in ../job.go
	report_status
	exit 0
}

# forget_old_readers: keeps the number of markers from growing with each read. Copies of an event
# arrive within seconds.
# Reads: cx_shm_state, cx_tmp_state
forget_old_readers() {
	find "$cx_shm_state/." "$cx_tmp_state/." ! -name . -prune -name 'reader-*' -mmin +30 \
		-exec rm -f {} \;
}

# count_wait_of_reader: ends a read that has waited long enough. Its client then asks again.
# Reads: cx_waits_left
# Sets: cx_waits_left
count_wait_of_reader() {
	cx_waits_left=$((cx_waits_left - 1))
	[ "$cx_waits_left" -gt 0 ] || give_up
}

# end_read OUTCOME: ends the job with an outcome that a status query would have recorded.
end_read() {
	print_begin
	print_trailer "$1" || give_up
	exit 0
}
