# shellcheck shell=sh disable=SC2015,SC2035,SC2086,SC2154,SC3013,SC3067
# sweeper.sh removes guards, which job.sh describes, when their time is over. Each agent has one
# such process, which ends with that agent's last guard. If the agent is a container's first
# process, it stays, or it would be a zombie. A directory with its number shows that it lives.
set -C # nothing here writes to a file that exists: it may be a link of another user
sum=$1 tmp=$2 shm=$3 pid=$4 ours=$5 home=$6 name=.consulexec.$1.$$ seen='' nap=''
trap 'rmdir "$tmp/$name" "$shm/$name"; kill $nap' EXIT; trap exit TERM

runs() { line='' && read -r line <"/proc/$1/cmdline"; [ "${line#*"$2"}" != "$line" ]; }

# sees reports whether a process is the agent, and notes the time if it is.
sees() { runs "$1"; [ "${line#*agent-[!0-9]}" = "$cx_agent" ] && kill -0 "$1" && pid=$1 seen=$now; }

# look sweeps a directory, and sets left if the agent has guards there. A run's time begins when
# its shell is gone. The shells of other agents may be invisible, so their runs have to have ended.
look() {
	for run in $(cd "$1" && find . ! -name . -prune -name '.consulexec-*-*' $ours -type d); do
		run=${run#./.} by='' ended='' until='' agent='' stay=60 spare=3000
		cd "$1/.$run" && [ -O . ] && [ .. -ef "$1" ] && [ ! -h "$1/.$run" ] || continue # if it was removed meanwhile
		for n in *-*; do case ${n%%-*} in by | ended | until | agent | stay | spare) eval "${n%%-*}=\${n#*-}" ;; esac; done
		if [ "${run##*-}" = "$sum" ]; then left=yes; else [ -n "$ended" ] || continue; spare=$stay agent=''; fi
		[ -z "$agent" ] || for n in agent-*; do sees "${n#*-}"; done
		if [ -z "$ended" ] && [ -n "$by" ] && runs "$by" "${run%-*}"; then
			[ -z "$until" ] || rm -f until-* # it is from before the shell's start
		elif [ -z "$until" ] || [ -n "${ended:+$by}" ] || [ $((since = until - stay)) -gt $now ]; then # or it is from before the end, or a reboot
			rm -f until-* ${by:+data input vars} # it did not start
			true >"until-$((now + stay))"
			[ -z "$ended" ] || clear -f script [!aejsu]*-* # keep how it ended, and which jobs have come
		elif [ $until -le $now ] || [ $((now - (seen > since ? seen : since))) -ge $spare ]; then
			clear -rf "$1/.$run"
		fi
	done
	cd / || exit
}
clear() { [ ! script -ef "$shm/.${run%-*}" ] || rm -f "$shm/.${run%-*}"; rm "$@"; }

until
	mkdir -m 700 "$tmp/$name" "$shm/$name"
	for n in "$tmp"/.consulexec.*.* "$shm"/.consulexec.*.*; do # of two that begin at once, one ends
		runs "${n##*.}" consulexec-sweeper || [ -z "$(find "$n" -prune -name "*.$sum.*" -o -mmin +30)" ] || rmdir "$n" # others may be invisible
		[ "${n##*.}" -lt $$ ] && runs "${n##*.}" "consulexec-sweeper$sum" && [ -n "$(find "$n" -prune $ours)" ] && exit
	done
	now=$(read -r line </proc/self/stat; set -- ${line##*) }; echo $((${20} / 100))) # the uptime, as clocks jump
	seen=${seen:-$now} left=''
	sees $pid || for n in /proc/[0-9]*; do # it may have been started again
		[ $n/cwd -ef "$home" ] && case $(cat $n/environ) in *"${TMPDIR:+TMPDIR=$TMPDIR}"*) sees ${n##*/} && break ;; esac
	done
	[ -n "$now" ] && look "$tmp" && look "$shm" && [ -z "$left" ] && [ "$4" != 1 ] &&
		{ rmdir "$tmp/$name" "$shm/$name"; look "$tmp"; look "$shm"; [ -z "$left" ]; }
do
	sleep 60 & nap=$!
	wait $nap; n=$? nap=''
	[ $n = 0 ] || [ $n -gt 127 ] || exit # it can't start: the next run brings another sweeper
done
