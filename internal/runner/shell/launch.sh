# The launcher is the text that the agent passes to "/bin/sh -c". $0 is "consulexec-ID", and $1 is
# the text of the runner, including its parameters. The launcher runs that text in a new shell, in a
# new Unix session.
#
# The launcher's own shell is still affected by the agent's environment, for example by bash's
# exported functions and SHELLOPTS. So the launcher uses only special built-ins, which no function
# can replace. It is also a single compound command, because the option "onecmd" would make the
# shell exit after the first command.
{
	# Move the text from the arguments to the environment. As an argument, it would show the command
	# to all users, and a command that searches for processes by their arguments would find its own
	# runner.
	consulexec=$1
	export consulexec

	# Only bash has the option B. With -p, bash ignores functions and options in the environment.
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
