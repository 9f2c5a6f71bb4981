# The action "read". A read is a status query from a client that only looks at a run, and it must
# not affect the run. So a read never creates the marker "claimed", records no outcome, and
# supersedes no query (see status.sh). No later job supersedes a read either, so a read whose client
# is gone would keep waiting. To prevent that, a read ends by itself after a while.
. ./variables.sh

# answer_reader: carries out the action "read", and ends the job.
# Reads: cx_dispatch
# Sets: cx_waits_left
answer_reader() {
	# open_state may have just created the state directory. Record the run's retention time there,
	# so that no sweeper removes the directory while a start that is still to come needs it.
	record_retention
	trap - EXIT
	start_sweeper

	forget_old_readers
	state_claim "reader-$cx_dispatch" || exit_silently

	# The read may have arrived before the job that starts the command, so wait for that job.
	state_has claimed || sleep 2
	state_has claimed || end_read never_started

	cx_waits_left=120 # about a minute: ReadLimit in ../job.go
	report_status
	exit 0
}

# forget_old_readers: removes the markers of reads that are over half an hour old, so that they do
# not accumulate. A marker serves to detect a second copy of the read, and copies of an event arrive
# within seconds.
# Reads: cx_shm_state, cx_tmp_state
forget_old_readers() {
	find "$cx_shm_state/." "$cx_tmp_state/." ! -name . -prune -name 'reader-*' -mmin +30 \
		-exec rm -f {} \;
}

# count_wait_of_reader: counts one wait, and ends the read if it has waited long enough. The client
# then asks again.
# Reads: cx_waits_left
# Sets: cx_waits_left
count_wait_of_reader() {
	cx_waits_left=$((cx_waits_left - 1))
	[ "$cx_waits_left" -gt 0 ] || give_up
}

# end_read OUTCOME: reports OUTCOME and ends the job. A status query would record that outcome, but
# a read only prints it.
end_read() {
	print_begin
	print_trailer "$1" || give_up
	exit 0
}
