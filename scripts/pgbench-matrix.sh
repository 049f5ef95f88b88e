#!/usr/bin/env bash
# Runs pgbench in every workload, protocol and number of clients against the
# proxy of `lsnproxy demo`, and fails if any transaction does or a run hangs:
#
#   bin/lsnproxy demo -- scripts/pgbench-matrix.sh [SECONDS of each run] [SCALE] [CLIENTS...]
#
# For select-only it also prints which share of the reads followers served.
set -euo pipefail
seconds=${1:-3}
scale=${2:-10}
client_counts=("${@:3}")
[ $# -gt 2 ] || client_counts=(1 16 64)
: "${LSNPROXY_HTTP:?run this through: bin/lsnproxy demo -- $0}"
pgbench=$(command -v pgbench || ls /usr/lib/postgresql/*/bin/pgbench | tail -1)

# count_reads ROLE prints how many reads nodes of that role have served so far.
# The value is the last field, because labels contain spaces.
count_reads() {
	exec 3<>"/dev/tcp/${LSNPROXY_HTTP%:*}/${LSNPROXY_HTTP##*:}"
	printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3
	awk -v role="role=\"$1\"" '/^lsnproxy_reads_total\{/ && index($0, role) { n += $NF } END { printf "%d", n }' <&3
	exec 3>&-
}

# run_pgbench OPTIONS runs the current cell and sets out. It uses one thread, so that a blocking call
# stops every client, including those that hold connections.
run_pgbench() {
	out=$(timeout $((seconds + 60)) "$pgbench" -n -b "$workload" -M "$protocol" -c "$clients" -j 1 "$@" 2>&1) || {
		echo "$workload, $protocol, $clients clients: exit status $? (124 means that it hung)" >&2
		echo "$out" >&2
		exit 1
	}
}

"$pgbench" -i -q -s "$scale"
printf '%-14s %-9s %7s %10s %12s %s\n' workload protocol clients tps failed 'reads on followers'
for workload in tpcb-like select-only simple-update; do
	for protocol in simple extended prepared; do
		for clients in "${client_counts[@]}"; do
			leader=$(count_reads leader) follower=$(count_reads follower)
			run_pgbench -T "$seconds"
			# Logins count toward -T, and many of them can use it up. A run without a transaction shows nothing.
			if grep -q 'actually processed: 0$' <<<"$out"; then run_pgbench -t 5; fi
			failed=$(awk -F': ' '/number of failed transactions/ { print $2 }' <<<"$out")
			tps=$(awk '/^tps = / { printf "%.0f", $3 }' <<<"$out")
			leader=$(($(count_reads leader) - leader)) follower=$(($(count_reads follower) - follower))
			share=-
			if [ "$workload" = select-only ]; then
				share=$(awk -v f="$follower" -v l="$leader" 'BEGIN { printf "%.2f%%", f + l ? 100 * f / (f + l) : 0 }')
				[ $((leader + follower)) -gt 0 ] || {
					echo "$workload, $protocol, $clients clients: lsnproxy_reads_total counted no read" >&2
					exit 1
				}
			fi
			printf '%-14s %-9s %7d %10s %12s %s\n' "$workload" "$protocol" "$clients" "$tps" "$failed" "$share"
			case $failed in
			0\ *) ;;
			*)
				echo "transactions failed: $failed" >&2
				exit 1
				;;
			esac
		done
	done
done
