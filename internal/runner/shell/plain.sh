# This program starts a plain command that has arguments. It is no part of the runner, and needs
# only a POSIX /bin/sh.
#
#   $1      the command
#   $2...   its arguments
#
# The arguments never become shell text, because no quoting is safe in all of sh, csh, fish and
# cmd. For the reasons in launch.sh, this is a single compound command of special built-ins.
{
	cx_command=$1
	shift

	# If the agent has no SHELL, bash invents one, which may be nologin. It does not export that.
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
