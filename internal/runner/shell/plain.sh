# This program starts a plain command (one that does not need the runner) that has arguments. It is
# not part of the runner, and needs only a POSIX /bin/sh.
#
#   $1      the command
#   $2...   its arguments
#
# The arguments are never pasted into shell text, because no way of quoting is safe in all of sh,
# csh, fish and cmd. This program is a single compound command that uses only special built-ins, for
# the reasons given in launch.sh.
{
	cx_command=$1
	shift

	# If the agent has no SHELL, bash invents one, which may be nologin. Bash does not export the
	# invented value, so use SHELL only if it is exported.
	case $(export -p) in
	*"export SHELL="*) cx_shell=${SHELL-} ;;
	*) cx_shell='' ;;
	esac

	# choose_shell in start.sh has the same list, and explains it.
	case ${cx_shell##*/} in
	sh | ash | bash | ksh | ksh93 | mksh | nologin | false) ;;
	*) cx_shell=/bin/sh ;;
	esac

	exec "$cx_shell" -c "$cx_command" "$cx_shell" "$@"
}
