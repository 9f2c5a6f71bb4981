# The launcher is the text that the agent gives to "/bin/sh -c". $0 is "consulexec-ID", and $1
# is the runner with its parameters. The launcher starts that text in a session of its own.
#
# This shell still obeys the agent's environment, such as bash's exported functions and
# SHELLOPTS. So it uses only special built-ins, which no function can replace, and it is a
# single compound command, because the option "onecmd" would stop after the first.
{
	# In the arguments, the text would show the command to all users, and a command that
	# searches for processes by their arguments would find its own runner.
	consulexec=$1
	export consulexec

	# Only bash has the option B. With -p it ignores functions and options in the environment.
	set --
	case $- in
	*B*) set -- -p ;;
	esac

	# shellcheck disable=SC2016 # the new shell expands it
	set -- /bin/sh "$@" -c 'eval "$consulexec"' "$0" "$PPID" "$@"

	# If setsid cannot start, the runner starts without it, and check_host refuses the job.
	trap 'exec "$@"' EXIT
	exec setsid "$@"
}
