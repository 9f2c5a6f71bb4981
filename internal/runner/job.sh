# shellcheck shell=sh disable=SC1091,SC2013,SC2015,SC2016,SC2030,SC2031,SC2086,SC2094,SC2154,SC3045,SC3067
# job.sh runs on the nodes, beside each command that an agent alone can't serve. It is in
# an environment variable, so no text of it, and none of the command, stays in the arguments
# of a process. In front of it Go writes the facts of the job:
#
#	cx_id       the run
#	cx_word     start: run the command if nothing here knows the run, else as tell
#	            tell:  print the output from a byte on, and say how the command ended
#	            end:   end the command, and say what is left of it
#	cx_name     this dispatch; a second copy of it does nothing
#	cx_stay     how many seconds the node remembers the run after its end
#	cx_spare    how many of them if the agent is gone, or nothing for 50 minutes
#	cx_from     the first byte to print, from 1; nothing if the output is not kept
#	cx_limit    the timeout in seconds, or nothing
#	cx_max      how many bytes of output the node passes on, or nothing if all
#	cx_err      errors.sh if standard error comes apart, or nothing
#	cx_reason   a line for the system log, or nothing
#	cx_shell    what runs the command, if not the agent's shell; cx_option is its argument
#	            "-" stands for the shell that the agent's shell uses for a file without #!
#	cx_command  the command, or nothing if it is in the data
#	cx_size     the length of the data, or nothing. The agent has written them to a file
#	            rexec… in TMPDIR: a line with the run's name, the command (cx_file bytes),
#	            its input (cx_input bytes), and shell text that sets variables and arguments
#
# What a node knows of a run are names of empty files in a directory, the guard. There are
# two copies of it, in /dev/shm and in TMPDIR, since other programs may empty either:
#
#	job-NAME first       a dispatch that has come; the command has started here, or never will
#	by-1 group-2         the shell that waits for the command; the command's group and session
#	keeper-3 whole       the shell that keeps the output in a file; tee has handed on all
#	code-3 length-99     the command's status, and how many bytes of output were passed on
#	end timeout drop     the caller has ended the command; the timeout has; either ends the output
#	held left session-2  other processes held its output; some of its own could not be killed, in this session
#	more cut             it printed more than cx_max; some of its output is lost
#	refused              the command could not start; the output says why
#	ended-3-99           the run is over. Or ended-never: the command has not started and
#	                     never will. Or ended-killed: it is not known how it ended
#	stay-50 until-999    cx_stay; the machine's uptime at which the sweeper removes all this
#	spare-9999 agent-4   cx_spare; the agent's process
#
# What each job prints begins with an empty note, as shells may print warnings before. It ends
# with a note: what follows "ended-", and the names that the function note lists, if they are
# there. If standard error comes apart, it is before that, behind a head with its length.
cx_bash=$2 # -p if this is bash, which then takes no functions and options from the environment
unset consulexec ${cx_bash:+FUNCNEST SHELL} # start restores them
set -C # nothing here writes to a file that exists: it may be a link of another user
exec 3>&1 </dev/null >/dev/null 2>&1 # so no process in the background holds the agent's pipe as 1 or 2
cx_tmp=${TMPDIR:-/tmp} cx_dir=/dev/null cx_too=/dev/null cx_agent='' cx_begun=''
[ "${cx_tmp#/}" != "$cx_tmp" ] || cx_tmp=$PWD/$cx_tmp
if [ -w /dev/shm/. ]; then cx_shm=/dev/shm; else cx_shm=$cx_tmp; fi

# put adds a name to the guard. If that is gone, ":" would end the shell, but not "true".
put() { true >"$cx_dir/$1"; true >"$cx_too/$1"; }
has() { [ -e "$cx_dir/$1" ] || [ -e "$cx_too/$1" ]; }
# pin is for what may outlive the guard. Other users can then put anything in its place.
pin() { command exec 7<"$cx_dir" && cx_dir=/proc/self/fd/7; command exec 8<"$cx_too" && cx_too=/proc/self/fd/8; }

# claim adds a name and returns 0 if it is new. One of the directories may have no room for it.
claim() {
	! has "$1" && { true >"$cx_dir/$1" || { ! has "$1" && true >"$cx_too/$1"; }; }; cx_n=$?
	put "$1"; has "$1" || refuse; return "$cx_n"
}

# is sets cx_is to what follows a name, such as 3 for code, and returns 1 if there is none.
is() {
	cx_is='*'
	for cx_i in "$cx_dir/$1"-* "$cx_too/$1"-*; do [ "${cx_i##*-}" = '*' ] || cx_is=${cx_i##*/"$1"-}; done
	[ "$cx_is" != '*' ]
}

# runs reports whether a process is alive and has a text in its arguments.
runs() { cx_line='' && read -r cx_line <"/proc/$1/cmdline"; [ "${cx_line#*"$2"}" != "$cx_line" ]; }
waits() { is by && runs $cx_is consulexec-$cx_id; }

begin() { [ -n "$cx_begun" ] || printf '\000consulexec-%s \000' "$cx_id" >&3; cx_begun=yes; }
note() {
	if [ -s "$cx_too/err" ]; then # without a note, the node is asked again
		cx_n=$(wc -c <"$cx_too/err") && printf '\000consulexec-%s err %s\000' $cx_id $cx_n >&3 &&
			head -c $cx_n "$cx_too/err" >&3 || return
	fi
	for cx_n in end timeout held left more cut refused; do ! has "$cx_n" || set -- "$1,$cx_n"; done
	printf '\000consulexec-%s %s\000' "$cx_id" "$1" >&3
}

# refuse ends a job that can't do its work. A question just stays unanswered.
refuse() {
	trap - EXIT
	[ "$cx_word" = start ] || exit 126
	put refused # so the command does not begin any more, unless it has
	! is group && { [ -z "$cx_begun" ] || is by; } || exit 126
	begin
	printf 'consulexec: not run: %s\n\000consulexec-%s 126-,refused\000' "${1:-its user can make no more processes, or files in $cx_tmp}" "$cx_id" >&3
	put ended-126-
	rm -f "$cx_too/data" "$cx_dir/script" "$cx_dir/input" "$cx_dir/vars"
	exit 126
}

[ -z "$KSH_VERSION$ZSH_VERSION" ] || ! command -v whence || refuse "/bin/sh is ksh or zsh: it has to be dash, bash or busybox"
read -r cx_n cx_i </proc/self/stat && [ "$cx_n" = $$ ] || refuse "it has no /proc of its own"
for cx_n in cat cksum dd find grep head ln mkdir mv rm rmdir sleep tail tee wc; do
	command -v "$cx_n" || refuse "there is no $cx_n"
done

# Several agents may share a machine, so the guard's name has a checksum of what a restart
# or an upgrade of this agent does not change. If the agent has died, nothing reads the
# output. The system may hide the agent's arguments.
[ "$1" = "$PPID" ] && { [ -e "/proc/$PPID" ] || kill -0 "$PPID"; } || exit 126
read -r cx_agent <"/proc/$PPID/cmdline"
[ -n "$cx_agent" ] || [ ! -r "/proc/$PPID/cmdline" ] || exit 126
trap refuse EXIT # the shell ends if it can't fork
cx_sum=$({ printf '%s\n' "${cx_agent#*agent-[!0-9]}" "$cx_tmp"; pwd -P; } | cksum)
cx_sum=${cx_sum%% *} cx_n=.consulexec-$cx_id-${cx_sum%% *}; [ -n "$cx_sum" ] || refuse
# If a directory is there already, find looks at it. Between two looks, another user could swap it.
user() { while read -r cx_i cx_user cx_line && [ "$cx_i" != Uid: ]; do :; done </proc/self/status; }
cx_ours='! -perm -020 ! -perm -002 -user'
cx_why=$(umask 077; exec mkdir -m 700 "$cx_tmp/$cx_n" "$cx_shm/$cx_n" 2>&1); cx_failed=$? # some set the mode only afterwards
for cx_n in "$cx_tmp/$cx_n" "$cx_shm/$cx_n"; do
	[ $cx_failed = 0 ] || [ -n "$(user && find "$cx_n" -prune $cx_ours "$cx_user" -type d)" ] || continue
	cx_dir=$cx_n
	[ "$cx_too" != /dev/null ] || cx_too=$cx_n
done
[ "$cx_dir" != /dev/null ] || refuse "$cx_why"

# sweep becomes the agent's sweeper, unless there is one. SIGTERM ends it.
sweep() {
	for cx_n in "$cx_shm/.consulexec.$cx_sum".* "$cx_tmp/.consulexec.$cx_sum".*; do
		[ -O "$cx_n" ] && [ ! -h "$cx_n" ] && runs "${cx_n##*.}" "consulexec-sweeper$cx_sum" && exit
	done
	user; export consulexec="$cx_sweeper" cx_agent="${cx_agent#*agent-[!0-9]}"
	exec /bin/sh $cx_bash -c 'eval "$consulexec"' consulexec-sweeper "$cx_sum" "$cx_tmp" "$cx_shm" "$PPID" "$cx_ours $cx_user" "$PWD"
}

# lives sets cx_groups to the process groups of the command's session, and returns 1 if there are
# none. No name of a process is long enough to match the pattern. Zombies without threads do not
# count. If the system hides the processes of others, only kill knows whether a group has ended.
lives() {
	cx_line=$(GREP_OPTIONS='' grep -Eahos "\) . [0-9]+ [0-9]+ $cx_session( [-0-9]+){14}" /proc/[0-9]*/stat) || [ $? -lt 3 ] || return 0
	set -- $cx_line; cx_line=$cx_groups cx_groups=' '
	[ -r /proc/1/stat ] || for cx_i in $cx_line; do
		case $(export LC_ALL=C; kill -0 $cx_i 2>&1) in *'o such'*) ;; *) cx_groups="$cx_groups$cx_i " ;; esac
	done
	while [ $# -ge 19 ]; do
		case $2${19}$cx_groups in [ZX][01]' '* | *" -$4 "*) ;; *) cx_groups="$cx_groups-$4 " ;; esac; shift 19
	done
	[ "$cx_groups" != ' ' ]
}

# quit ends the command's session, by a signal if given, and 5 s later by SIGKILL. It does nothing if the
# number may belong to another session by now. Some builds of busybox sleep for whole seconds only.
quit() {
	is group || return
	cx_session=$cx_is cx_groups=-$cx_is
	if is code; then [ ! -d "/proc/$cx_session" ]; else waits; fi || return
	for cx_n in "$@" CONT 0.2 0.3 0.5 0.5 0.5 1 1 1 KILL KILL 0.2 KILL 0.3 0.5; do
		lives || { [ $cx_n = TERM ] && is code || kill -KILL -$cx_session; return; } # a look may miss what forks all the time
		case $cx_n in [CKT]*) kill -$cx_n $cx_groups ;; *) sleep $cx_n || sleep 1 ;; esac
	done
	! lives || { put left; put session-$cx_session; }
}

# lags reports whether dd does not wait for output, as the agent is slow to take it.
lags() {
	for cx_i in $(grep -ls "(dd) . [0-9]* $$ $$ " /proc/[0-9]*/stat); do grep -q pipe_read ${cx_i%stat}wchan || return 0; done; false
}

# drop ends the run although other processes hold its output, or the command can't be
# killed. SIGINT ends dd, and SIGHUP ends the shell that waits for the command.
drop() {
	is ended && return
	put drop; is code || put code-143
	waits && kill -INT -$cx_is && kill -HUP -$cx_is
}

# take checks that the data are whole, and splits them. Other agents with the same TMPDIR
# have files with the same data: each job takes one.
take() {
	cx_n=$((${#cx_id} + 13)) # behind the first line
	user && find "$cx_tmp/." ! -name . -prune -name 'rexec*' $cx_ours "$cx_user" -type f -size ${cx_size}c | {
		while read -r cx_i; do
			read -r cx_line <"$cx_i" && [ "$cx_line" = "consulexec-$cx_id" ] &&
				mv "$cx_i" "$cx_too/data" && { [ ! -h "$cx_too/data" ] && [ -O "$cx_too/data" ]; exit; }
		done; exit 1
	} && (umask 077; cd "$cx_dir" && part $cx_n $cx_file >script && part $((cx_n + cx_file)) $cx_input >input &&
		tail -c+$((cx_n + cx_file + cx_input)) <"$cx_too/data" >vars && [ "$(cat script input | wc -c)" = $((cx_file + cx_input)) ]) ||
		refuse "its script, input or environment is not whole in $cx_tmp and $cx_shm: is a disk full, or are there too many processes?"
	rm "$cx_too/data"
	cx_why=$( (exec 9<"$cx_dir/vars"; set -e; . /proc/self/fd/9) 2>&1) || refuse "its environment: $cx_why"
}
part() { [ "$2" = 0 ] || tail "-c+$1" <"$cx_too/data" | head -c "$2"; }

# begin is the first program in the command's own session. It then becomes the command. 5 is
# the output, and 1 the pipe for errors, or the same.
cx_begin='
set -C; for cx_n in "$1" "$2"; do true >"$cx_n/group-$$"; done; set +C
[ -e "$1/group-$$" ] || [ -e "$2/group-$$" ] || exit 126
for cx_n in "$1" "$2"; do [ ! -e "$cx_n/end" ] && [ ! -e "$cx_n/timeout" ] && [ ! -e "$cx_n/refused" ] || exit 143; done
unset cx_n; shift 2; . /proc/self/fd/9
exec 2>&1 9<&-
exec "$@" >&5 5>&-'

run() {
	(
		echo 0 >|/proc/self/oom_score_adj # the agent may be spared when memory runs out
		[ ${cx_input:-0} = 0 ] || exec <"$cx_dir/input"
		if [ -z "$cx_size" ]; then exec 9</dev/null; else exec 9<"$cx_dir/vars"; rm "$cx_dir/input" "$cx_dir/vars"; fi
		exec setsid /bin/sh $cx_bash -c "$cx_begin" sh "$cx_dir" "$cx_too" "$@" 3>&-
	)
	put code-$?
}

# pass hands the output on to the agent, and to keep.
pass() {
	umask 077; trap '' PIPE; trap : HUP INT
	if [ -n "$cx_from" ] && command exec 9>"$cx_too/out"; then
		(exec 3>&1 9>&-; copy) |
			(trap '' HUP INT; exec 8>&1 >&3 3>&- 9>&-; tee -p /proc/self/fd/8; cx_n=$?
				[ $cx_n != 1 ] || { tee /proc/self/fd/8; cx_n=$?; } # busybox has no -p
				[ $cx_n -gt 1 ] || put whole) |
			keep && is length && [ -z "$cx_is" ] && put "length-$(wc -c <"$cx_too/out")"
	else
		copy; put whole
	fi
}

# keep has cat write to file 9, up to 1 GiB, or 64 MiB if the file has to be in memory. tee would
# leave a hole there if the disk is full for a moment. If cat ends early, or can't start, the
# shell reads on: tee would wait for ever.
keep() {
	exec 3>&-
	trap '' HUP INT XFSZ; trap 'while read -r cx_n; do :; done' EXIT
	read -r cx_n cx_i </proc/self/stat; put keeper-$cx_n
	cx_n=2097152; [ "$cx_too" != "$cx_shm/${cx_too##*/}" ] || [ "$cx_shm" = "$cx_tmp" ] || cx_n=131072
	ulimit -f $cx_n
	cat >&9 && trap - EXIT && exit
	cat; exit 1
}

# copy passes the output on and notes how much that was. A pipe takes a block of 4096 bytes
# as a whole or not at all, so dd counts right even if SIGINT ends it. GNU's dd may end
# too early, because it counts reads. Busybox's dd does not say how much it has copied.
copy() {
	trap : HUP INT
	cx_length=0 cx_unit="bs=4096${cx_max:+ iflag=count_bytes}"
	[ -z "$cx_max" ] || dd $cx_unit count=0 </dev/null || cx_unit=bs=1 # busybox before 1.34
	while :; do
		cx_n=$(trap '' HUP; LC_ALL=C dd $cx_unit ${cx_max:+count=$((cx_max - cx_length))} 2>&1 >&3)
		cx_failed=$? cx_i=${cx_n%% records in*}
		case $cx_n in *"${cx_i##*[!0-9+]} records out"*) ;; *"records out"*) put cut ;; esac # it was writing
		cx_n=${cx_n% byte*} cx_n=${cx_n##*[!0-9]} # "99 bytes copied"
		cx_length=$((cx_length + ${cx_n:-0}))
		[ $cx_failed = 0 ] && [ ${cx_n:-0} != 0 ] && [ $cx_length -lt ${cx_max:-0} ] || break
	done
	[ -n "$cx_n" ] || cx_length=''
	if [ $cx_failed != 0 ]; then
		has drop || put cut
	elif [ -n "$cx_max" ] && [ "$(dd bs=1 count=1 | wc -c)" = 1 ]; then
		put more; cx_length=$cx_max
	fi
	put length-$cx_length
	[ "$cx_failed$cx_max" = 0 ] || has drop || cat >/dev/null
	has drop || return 0
	trap '' HUP INT USR1; pin; exec 4<&0 3>&- >/dev/null; { cat <&4; rm -f "$cx_dir/held" "$cx_too/held"; } & sleep 1
	if kill -0 $!; then put held; else [ $cx_failed = 0 ] || put cut; fi # cat ends unless others can still print
}

start() {
	put by-$$; is by || refuse; trap '' HUP INT USR1; sweep 3>&- & trap : HUP INT TERM; trap - USR1
	[ -z "$cx_size" ] || take
	[ -z "$cx_reason" ] || { (trap '' USR1; exec logger -p authpriv.notice -t consulexec -- "$cx_reason") 3>&- & }
	[ -z "$cx_bash" ] || while IFS='' read -rd '' cx_n; do # as the agent has them
		case $cx_n in SHELL=*) export SHELL="${cx_n#*=}" ;; SHELLOPTS=* | BASHOPTS=* | FUNCNEST=*) set -- "$@" "$cx_n" ;; esac
	done <"/proc/$$/environ"
	if [ "$cx_shell" = - ]; then # these shells hand a file without a first line #! to /bin/sh
		case ${SHELL-} in *csh | *dash | *fish | *zsh) cx_shell=/bin/sh ;; *) cx_shell='' ;; esac
	fi
	set -- ${1:+/usr/bin/env} "$@" "${cx_shell:=${SHELL:-/bin/sh}}"
	if [ -n "$cx_command" ]; then
		set -- "$@" -c "$cx_command" "$cx_shell"
	else # by the same name on each node
		ln -T "$cx_dir/script" "$cx_shm/.consulexec-$cx_id" && cx_n=$cx_shm/.consulexec-$cx_id || cx_n=$cx_dir/script
		set -- "$@" ${cx_option:+"$cx_option"} "$cx_n"
	fi
	[ -z "$cx_limit" ] || { (trap '' HUP INT; pin
		until sleep $cx_limit & trap 'kill $!; wait; exit' USR1; wait $!; do :; done; trap exit USR1
		is code || { put timeout; quit TERM; }; for cx_n in 1 2 3 4 5 6 7 8 9 10; do sleep 1; lags || break; done
		drop; waits || kill -KILL 0) 3>&- & }
	begin
	{
		exec 5>&1
		if [ -z "$cx_err" ]; then run "$@"; else run "$@" | eval "$cx_err"; fi
	} | pass
	trap '' PIPE USR1; kill -USR1 0 # the timer and its sleep
	is group || refuse
	trap - EXIT
	case $PPID-$cx_limit in 1-?*) wait $! ;; esac # a container's first process may never do so
	if has timeout || has end; then has left || quit; fi # the note waits for the whole session

	cx_ended=killed cx_status=0 # if a process was killed, or could not start
	if is length && cx_length=$cx_is && is code; then
		cx_status=$cx_is
		! has timeout || cx_status=124
		has whole && [ "$cx_from-$cx_length" != 1- ] && { [ -z "$cx_err" ] || [ -e "$cx_too/err" ]; } || has drop || put cut
		cx_ended=$cx_status-$cx_length
	fi
	put ended-$cx_ended; note $cx_ended || exit 255
	exit $((cx_status % 255)) # agents report 255 if they give up
}

# pause waits a moment for news in the guard. A newer question ends this one.
pause() {
	sleep 0.5 || sleep 1
	is ended && return
	has "tell-$cx_name" || kill -KILL $$
	waits || sleep 3
	waits || is ended || put ended-killed # in this order, as the shell notes the end before it exits
}

# size sets cx_size to the length of the kept output. If the file is gone, or in a TMPDIR that
# the agent had before, its writer still has it as long as the command runs.
size() {
	cx_size=0; [ -n "$cx_from" ] || return
	[ -e "$cx_file" ] || ! waits || ! is keeper || ! command exec 8<"/proc/$cx_is/fd/9" || cx_file=/proc/self/fd/8
	cx_size=$(wc -c <"$cx_file") || cx_size=0
}

claim "job-$cx_name" || kill -KILL $$
[ "$cx_word" != tell ] || has first || sleep 2 # a start may be on its way
put stay-$cx_stay; put agent-$PPID; [ -z "$cx_spare" ] || put spare-$cx_spare
if claim first; then
	[ "$cx_word" != start ] || start
	put ended-never
fi
trap - EXIT; sweep 3>&- &
rm -f "$cx_dir"/tell-* "$cx_too"/tell-*; put "tell-$cx_name"
if [ "$cx_word" = end ]; then
	is session && cx_session=$cx_is && [ -r /proc/1/stat ] && ! lives && rm -f "$cx_dir/left" "$cx_too/left" # they have gone since
	is ended || is code || put end
	until is ended || is group; do pause; done
	quit TERM
	for cx_n in 1 2 3 4 5 6; do is ended || pause; done
	drop
fi

cx_next=${cx_from:-1} cx_note='' cx_file=$cx_too/out
until size; is ended || [ $cx_size -ge $((cx_next - 1)) ]; do pause; done
! is ended || printf '\000consulexec-%s %s\000' $cx_id $cx_is >&3 # nothing of the command can be here
begin
while [ -z "$cx_note" ]; do
	! is ended || cx_note=$cx_is
	size
	if [ $cx_size -ge $cx_next ]; then # some programs open their input anew, so no offset is shared
		{ tail "-c+$cx_next" <"$cx_file"; case $? in 126 | 127 | 137) kill -KILL $$ ;; esac; } | # or there would be a gap
			head -c $((cx_size - cx_next + 1)) >&3 || exit
		cx_next=$((cx_size + 1))
	fi
	[ -n "$cx_note" ] || pause
done
note "$cx_note"
