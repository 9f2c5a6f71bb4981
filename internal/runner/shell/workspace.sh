# A "workspace" is the directory from which a script runs, and in which the files that the script
# leaves ("leftovers") stay for a day. The runner and the sweeper share this file.
#
#   PLACE/.consulexec-ID.work/script.d/run/bin/script-XXXXXXXX
#
# A workspace may outlast the run's state directory, which expires sooner and which a reboot may
# remove. So it has markers of its own (see state.sh), beside script.d:
#
#   claimed           the process that created this marker may use the workspace
#   supervisor-PID, session-PID, outcome-OUTCOME
#                     as in the state directory
#   owner-SUM         the checksum of the agent
#   host-NAME         the machine or container of those PIDs; a home directory may be shared
#   kept              script.d has leftovers, and stays until the workspace is a day old
. ./variables.sh

# try_own_places FUNCTION DIRECTORY: calls FUNCTION with each place besides TMPDIR that may be private
# and writable, until one call succeeds. DIRECTORY is the agent's working directory. Workspaces
# in ../workspace.go has the same list.
try_own_places() {
	for cx_own_place in /var/lib /var/cache /root "${STATE_DIRECTORY%%:*}" "${CACHE_DIRECTORY%%:*}" \
		"$HOME" "$2"; do
		# The home of Consul's user is often /etc/consul.d, which is no place for scripts or data.
		case $cx_own_place in
		/etc | /etc/*) ;;
		/?*) ! "$1" "$cx_own_place" || return 0 ;;
		esac
	done
	return 1
}

# is_private_place PATH: succeeds if only our user and root can write to the directory PATH and to
# the directories above it. The status is 2 if it cannot tell. Use cx_real_place instead of PATH
# afterwards, because another user might be able to replace a link in PATH.
# Reads: cx_uid
# Sets: cx_real_place
is_private_place() {
	cx_real_place=$(cd -P "$1" && pwd) || return 2

	cx_ancestor=$cx_real_place
	set --
	while [ -n "$cx_ancestor" ]; do
		set -- "$cx_ancestor" "$@"
		cx_ancestor=${cx_ancestor%/*}
	done

	# Check from the top down, so that no other user can change a directory that has passed.
	read_uid
	cx_unsafe=$(exec find / "$@" -prune \( \
		! -type d -o -perm -020 -o -perm -002 -o ! -user 0 ! -user "$cx_uid" \) -print) || return 2
	[ -z "$cx_unsafe" ]
}

# read_host: reads the host name, which is empty if /proc hides it.
# Sets: cx_host
read_host() {
	read -r cx_host </proc/sys/kernel/hostname || cx_host=''
}

# name_script TAG: computes the name of the script's file. script.sh explains it.
# Sets: cx_script_name
name_script() {
	cx_script_name=${1#*-}
	cx_script_name=script-${cx_script_name%%-*}
}

# has_leftovers DIRECTORY TAG [TEST...]: succeeds if there is anything below DIRECTORY besides directories
# and the script, which passes these tests of find. It also succeeds if find cannot read a directory,
# which sudo may have created.
# Reads: cx_script_name
has_leftovers() {
	[ -d "$1" ] || return 1
	name_script "$2"
	cx_leftovers=$(
		cx_top=$1
		shift 2
		exec find "$cx_top" -xdev ! -type d ! -name "$cx_script_name" "$@"
	)
	[ $? = 1 ] || [ -n "$cx_leftovers" ]
}
