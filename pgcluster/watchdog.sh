# Stops a cluster when the process that started it ends for any reason. Only that
# process holds the write end of this script's standard input, so EOF means it is gone.
#
# Arguments: a temporary directory to remove at the end, or an empty string; then the
# node directories. If the word "keep" was read, no directory is removed.
trap '' HUP INT TERM
own=$1
shift
keep=
while read -r word; do
	keep=$word
done

# signal_all signals the cluster's processes and sets found if there were any. They are
# recognized by their working directory: a node's directory or its data subdirectory,
# even if deleted. A zombie process has no working directory and is skipped.
signal_all() {
	found=
	while IFS= read -r link; do # ... /proc/PID/cwd -> DIRECTORY
		cwd=${link#*/cwd -> }
		for node; do
			case $cwd in
			"$node" | "$node (deleted)" | "$node/data" | "$node/data (deleted)") ;;
			*) continue ;;
			esac
			pid=${link%%/cwd -> *}
			pid=${pid##*/}
			read -r name 2>/dev/null <"/proc/$pid/comm" || continue
			case $name in
			*postgres* | cp) with=$signal ;;
			initdb) with=KILL ;; # on QUIT, initdb would remove postmaster.pid, which is read below
			*) continue ;;
			esac
			kill -"$with" "$pid" 2>/dev/null
			found=1
		done
	done <<-END
		$(ls -l /proc/[0-9]*/cwd 2>/dev/null)
	END
}

# Try QUIT first: it is PostgreSQL's immediate shutdown, which unlike KILL frees the
# shared memory.
signal=QUIT
round=0
while signal_all "$@"; [ "$found" ]; do
	round=$((round + 1))
	[ $round -gt 100 ] && signal=KILL
	if [ $round -gt 500 ]; then
		echo "could not stop the servers in $*" >&2
		exit 1
	fi
	sleep 0.02
done

[ "$keep" ] && exit 0

# A server that was killed, or that initdb had started, leaves its System V shared memory
# segment and its postmaster.pid behind. Line 7 of that file holds the segment's ID.
for node; do
	if [ -f "$node/data/postmaster.pid" ]; then
		segment=$(sed -n '7s/^ *[0-9][0-9]* *\([0-9][0-9]*\) *$/\1/p' "$node/data/postmaster.pid")
		[ "$segment" ] && ipcrm -m "$segment" 2>/dev/null
	fi
done
rm -rf -- "$@"
[ -z "$own" ] || rm -rf -- "$own"
