# The timer enforces the time limit. It is a background process of the supervisor, which cancels
# it with SIGUSR1 when the command and its output have ended.
. ./variables.sh

# run_timer: waits for the time limit, kills the command, and makes sure that the job ends. Call
# it in a subshell.
run_timer() {
	trap '' HUP INT # abandon_output sends them to this process group
	state_pin

	wait_for_time_limit
	trap exit USR1

	# If the command has ended in time, its children keep running, even if they hold the output.
	if ! command_has_ended; then
		state_put timed_out
		kill_session TERM
	fi

	wait_for_slow_agent
	abandon_output

	# Without a supervisor, nothing else would end the relay, and the agent would wait for it.
	supervisor_is_alive || kill -KILL 0
}

# wait_for_time_limit: returns when the time limit has passed. A command may kill every sleep.
wait_for_time_limit() {
	until sleep_or_exit; do
		:
	done
}

# sleep_or_exit: sleeps for the time limit, and fails if sleep does. On SIGUSR1 it exits.
# Reads: cx_time_limit
sleep_or_exit() {
	# A shell runs a trap during "wait", but not during a command in the foreground.
	sleep "$cx_time_limit" &
	trap stop_sleep_and_exit USR1
	wait $!
}

# stop_sleep_and_exit: ends the timer. It reaps the sleep, which could otherwise stay a zombie.
stop_sleep_and_exit() {
	kill $!
	wait
	exit
}

# wait_for_slow_agent: gives the relay one second for the rest of the output, and up to ten
# while the agent is slow to take it.
wait_for_slow_agent() {
	for cx_unused in 1 2 3 4 5 6 7 8 9 10; do
		sleep 1
		relay_is_busy || break
	done
}

# relay_is_busy: succeeds if a dd of this job does something else than wait for input.
relay_is_busy() {
	# The fields are: name, state, parent, process group, session, and 14 more. Any user can
	# choose a name, but its 15 bytes are too few to imitate them all.
	cx_dd_pattern="\(dd\) . [0-9]+ $$ $$( [-0-9]+){14}"

	# shellcheck disable=SC2013 # these paths have no spaces
	for cx_dd_stat in $(grep -Els "$cx_dd_pattern" /proc/[0-9]*/stat); do
		grep -q pipe_read "${cx_dd_stat%stat}wchan" || return 0
	done
	return 1
}
