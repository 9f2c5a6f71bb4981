# shellcheck shell=sh disable=SC2015,SC2154
# errors.sh keeps standard error, which it reads, if that comes apart from the output: the first
# 64 KiB as it comes, and in the end its first and last 32 KiB. It goes on if other processes
# still print when the run is over. It is a part of job.sh.
trap '' HUP INT TERM USR1 XFSZ
exec 3>&- >/dev/null # 5 stays: a process that holds the errors counts as holding the output
umask 077; pin
cx_file=$cx_too/err
{
	ulimit -f 128
	tee "$cx_file" || {
		[ "$(wc -c <"$cx_file")" = 65536 ] || put cut # the disk is full
		cat >/dev/null # the command has to find a reader
	}
} | case $(LC_ALL=C dd bs=32768 count=1 iflag=fullblock 2>&1 >/dev/null) in
*'1+0 records in'*)
	cx_n=$({ { tee /proc/self/fd/6 || put cut; } | tail -c32768 >"$cx_file-end" || put cut; } 6>&1 | wc -c)
	[ -n "$cx_n" ] || put cut
	[ "$cx_n" -gt 32768 ] || exit
	(head -c 32768 "$cx_file" && printf '\n... omitting %s bytes ...\n' "$((cx_n - 32768))" && cat "$cx_file-end") >"$cx_file-all" &&
		mv "$cx_file-all" "$cx_file" || put cut
	;;
*' records in'*) ;; # that was all
*) [ "$(wc -c)" -le 65536 ] || put cut ;; # some builds of busybox have no iflag
esac
