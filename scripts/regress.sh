#!/usr/bin/env bash
# Runs PostgreSQL's regression suite directly on a leader and through lsnproxy, and prints the
# outcome of each test in each run. The suite comes from the source package of the installed
# version, or of the nearest minor release. The script fails if a test passes directly but fails
# through the proxy, unless docs/testing.md lists that failure.
#
#   scripts/regress.sh                 all runs of all tests
#   scripts/regress.sh TEST...         only these tests, after test_setup
#   scripts/regress.sh --secure ...    with TLS and passwords everywhere
#   RUNS="direct proxy" scripts/...    only these runs
#   scripts/regress.sh --wal [MAJOR...]  instead, compare the WAL decoder with pg_waldump over the
#                                      suite's WAL, on these versions (default: 14 to 19).
#                                      SUITE=DIRECTORY takes another version's src/test/regress;
#                                      WAL_LEVEL=logical also turns wal_compression on.
#
# The runs, each on a cluster of its own with two followers:
#   direct   the leader, tests in parallel as the schedule says
#   alone    the leader, one test at a time
#   proxy    lsnproxy with default settings, tests in parallel
#   serial   lsnproxy with default settings, one test at a time
#   crowded  lsnproxy with four connections per server, one test at a time, while
#            other clients share the same server connections
#
# All output goes to bin/regress, with the results of each run in results/RUN.
set -euo pipefail
cd "$(dirname "$0")/.."

top=$PWD/bin/regress
read -ra runs <<<"${RUNS:-direct alone proxy serial crowded}"
demo=(demo)

say() { echo "regress: $*" >&2; }
die() { say "$*"; exit 1; }

# server_package prints the server's package and version, such as postgresql-15=15.18-0+deb12u1.
server_package() {
	command -v apt-get >/dev/null || die "the suite comes from Debian's source package, but apt-get is not available"
	local name
	name=$(dpkg-query -S "$bin/postgres" | cut -d: -f1) || die "$bin/postgres does not belong to a package, so its source is unknown"
	dpkg-query -W -f '${Package}=${Version}\n' "$name"
}

# sort_by_distance VERSION sorts the versions on standard input, which share one major version, by
# the distance of their minor release from VERSION. An exact match comes first.
sort_by_distance() {
	awk -v wanted="$1" '
		function minor(version) { sub(/^[^.]*\./, "", version); return version + 0 }
		seen[$1]++ { next }
		{ distance = minor($1) - minor(wanted) }
		{ print ($1 == wanted ? -1 : distance < 0 ? -distance : distance), $1 }' | sort -sn | cut -d' ' -f2
}

# fetch_suite downloads the suite into $top/suite and builds its shared library. The system's apt
# configuration may have no deb-src entries, so the function uses private source lists and state
# in a temporary directory, and leaves that configuration unchanged.
fetch_suite() {
	local server version work f
	server=$(server_package) version=${server#*=}
	[ "$(cat "$top/suite/version" 2>/dev/null)" != "$server" ] || return 0
	scripts/install.sh gcc sources
	say "fetching the sources of $server"
	rm -rf "$top/suite" "$top/fetch"
	work=$top/fetch
	mkdir -p "$work"/{lists,state/lists/partial,cache/archives/partial}
	for f in /etc/apt/sources.list /etc/apt/sources.list.d/*.list; do
		[ ! -f "$f" ] || sed -n 's/^deb /&/p; s/^deb /deb-src /p' "$f" >>"$work/lists/lines.list"
	done
	for f in /etc/apt/sources.list.d/*.sources; do
		[ ! -f "$f" ] || sed 's/^Types:.*/Types: deb deb-src/' "$f" >"$work/lists/${f##*/}"
	done
	(
		cd "$work"
		options=(-o Dir::Etc::sourcelist=/dev/null -o Dir::Etc::sourceparts="$work/lists" -o Dir::State="$work/state"
			-o Dir::State::status=/var/lib/dpkg/status -o Dir::Cache="$work/cache" -o APT::Sandbox::User=root)
		apt() { apt-get -q "${options[@]}" "$@" >&2; }
		apt update
		# fetch_first COMMAND PACKAGE runs apt-get COMMAND for each version on standard input until one
		# succeeds. An archive may list a version that it no longer has.
		fetch_first() {
			local had
			while read -r had; do
				apt "$1" "$2=$had" </dev/null || continue
				[ "$had" = "$version" ] || say "$1 $2: $version is not available, using $had"
				return
			done
			die "$1 $2: no release of version $major is available"
		}
		apt-cache "${options[@]}" showsrc "${server%%=*}" | sed -n 's/^Version: //p' | sort_by_distance "$version" | fetch_first source "${server%%=*}"
		# Download only the headers, without the package's dependencies.
		headers=postgresql-server-dev-$major
		apt-cache "${options[@]}" madison "$headers" | awk '{ print $3 }' | sort_by_distance "$version" | fetch_first download "$headers"
		dpkg-deb -x postgresql-server-dev-*.deb dev
	)
	cp -r "$work"/postgresql-*/src/test/regress "$top/suite"
	gcc -O2 -fPIC -shared -fwrapv -fno-strict-aliasing -I "$work/dev/usr/include/postgresql/$major/server" \
		-o "$top/suite/regress.so" "$top/suite/regress.c"
	cp "$library"/{autoinc,refint}.so "$top/suite" # contrib modules that the suite also loads
	rm -rf "$work"
	echo "$server" >"$top/suite/version"
}

# run_suite RUN TEST... performs one run and leaves its results in $top/results/RUN. It works in a
# world-readable temporary directory, because the servers read and write files there, as another
# user if this script runs as root.
run_suite() {
	local name=$1 shared
	shift
	shared=$(mktemp -d)
	chmod 755 "$shared"
	cp -r "$top/suite" "$shared"
	mkdir -m 777 "$shared/out" "$shared/out/results"
	rm -rf "$top/results/$name"
	mkdir -p "$top/results"
	local proxy=() with=() which=(--schedule="$shared/suite/parallel_schedule")
	[ $# -eq 0 ] || which=(test_setup "$@")
	case $name in
	direct | proxy) ;;
	alone | serial) with=(--max-connections=1) ;;
	crowded) with=(--max-connections=1 --launcher="$PWD/scripts/regress.sh run_with_load") proxy=(--set pool.size=4) ;;
	*) die "unknown run $name" ;;
	esac
	say "$name: $*"
	bin/lsnproxy "${demo[@]}" --pg-bin "$bin" --set listen=127.0.0.1:0 --set http=127.0.0.1:0 "${proxy[@]}" -- \
		"$PWD/scripts/regress.sh" run_in_demo "$name" "$regress" --bindir="$bin" --dlpath="$shared/suite" \
		--inputdir="$shared/suite" --outputdir="$shared/out" --no-locale "${with[@]}" "${which[@]}" >"$shared/out/log" ||
		say "$name: some tests failed, or the run ended early"
	mv "$shared/out" "$top/results/$name"
	rm -rf "$shared"
}

# run_in_demo RUN COMMAND... runs pg_regress in the environment that lsnproxy demo provides.
run_in_demo() {
	local name=$1 login
	shift
	# LSNPROXY_LEADER is postgres://postgres[:PASSWORD]@HOST:PORT/postgres... The suite needs the
	# superuser, even when the demo's clients use another role.
	login=${LSNPROXY_LEADER#*//} login=${login%%@*}
	export PGUSER=${login%%:*}
	[ "$login" = "$PGUSER" ] || export PGPASSWORD=${login#*:}
	case $name in
	direct | alone)
		PGHOST=${LSNPROXY_LEADER#*@} PGHOST=${PGHOST%%:*}
		PGPORT=${LSNPROXY_LEADER##*:} PGPORT=${PGPORT%%/*}
		;;
	esac
	local status=0
	"$@" || status=$?
	# Append the proxy's metrics to the log, after the output of pg_regress.
	curl -s "http://$LSNPROXY_HTTP/metrics" | grep '^lsnproxy_' || true
	return "$status"
}

# run_with_load PSQL ARG... runs psql while pgbench clients with the same role and database
# compete for the same server connections.
run_with_load() {
	local pgbench others status=0 script
	script=$(mktemp)
	cat >"$script" <<-'END'
		SELECT 1;
		BEGIN;
		SET LOCAL search_path = pg_catalog;
		SELECT 2;
		COMMIT;
		\sleep 2 ms
	END
	pgbench=$(dirname "$1")/pgbench
	"$pgbench" -n -c 3 -T 3600 -M prepared -f "$script" regression >/dev/null 2>&1 &
	others=$!
	"$@" || status=$?
	kill "$others" 2>/dev/null || true
	wait "$others" 2>/dev/null || true
	rm "$script"
	exit "$status"
}

# list_outcomes RUN prints "RUN TEST OUTCOME" for each test in the output of pg_regress. A failure
# counts as known if docs/testing.md has a table row | `TEST` | ... `RUN` ... |.
list_outcomes() {
	local run=$1 test outcome
	sed -nE 's/^(test)? +([^ ]+) +\.\.\. (ok|FAILED|failed).*/\2 \3/p' "$top/results/$run/log" | while read -r test outcome; do
		[ "$outcome" = ok ] || outcome=FAILED
		if [ "$outcome" = FAILED ] && grep -qE "^\| \`$test\` \|[^|]*\`$run\`" docs/testing.md; then
			outcome=known
		fi
		echo "$run $test $outcome"
	done
}

# print_report prints the table of outcomes. It fails if there is an unexplained difference.
print_report() {
	local name
	for name in "${runs[@]}"; do list_outcomes "$name"; done | awk -v runs="${runs[*]}" '
		!($2 in seen) { seen[$2] = 1; order[++n] = $2 }
		{ got[$1, $2] = $3 }
		END {
			columns = split("test " runs, column, " ")
			for (c = 1; c <= columns; c++) printf c == 1 ? "%-26s" : " %-8s", column[c]
			print ""
			for (i = 1; i <= n; i++) {
				direct = proxy = 1
				printf "%-26s", order[i]
				for (c = 2; c <= columns; c++) {
					outcome = (column[c], order[i]) in got ? got[column[c], order[i]] : "missing"
					printf " %-8s", outcome
					passed[c] += outcome == "ok"
					if (column[c] == "direct" || column[c] == "alone") direct = direct && outcome == "ok"
					else proxy = proxy && (outcome == "ok" || outcome == "known")
				}
				differs = direct && !proxy
				differing += differs
				print differs ? " DIFFERS" : ""
			}
			printf "%-26s", "passed of " n
			for (c = 2; c <= columns; c++) printf " %-8s", passed[c]
			print ""
			exit n == 0 || differing > 0
		}'
}

# compare_wal MAJOR... runs the suite on each version and checks the decoder on its WAL. Tests of
# the suite may fail on a version other than its own; their WAL is compared all the same.
compare_wal() {
	local version server psql
	psql=$(command -v psql)
	[ $# -gt 0 ] || set -- 14 15 16 17 18 19
	[ -n "${SUITE:-}" ] || fetch_suite
	suite_copy=$(mktemp -d)
	trap 'rm -rf "$suite_copy"' EXIT
	cp -r "${SUITE:-$top/suite}/." "$suite_copy"
	chmod -R a+rX "$suite_copy"
	for version; do
		server=$bin
		[ "$version" = "$major" ] || server=$(scripts/versions.sh --bindir "$version")
		PATH=$server:$PATH go test -count=1 -timeout 30m -v -tags torture ./internal/wal -run '^TestRegressionSuite$' \
			-regress.suite "$suite_copy" -regress.driver "$regress" -regress.bindir "${psql%/*}" -regress.wal-level "${WAL_LEVEL:-replica}"
	done
}

case ${1:-} in
run_in_demo | run_with_load)
	"$@"
	exit
	;;
--secure)
	demo+=(--secure)
	shift
	;;
esac

scripts/install.sh postgres
bin=$(printf '%s\n' /usr/lib/postgresql/*/bin/postgres | sort -V | tail -n 1)
bin=${bin%/*}
library=$("$bin/pg_config" --pkglibdir)
major=$("$bin/pg_config" --version | sed 's/^PostgreSQL \([0-9]*\).*/\1/')
regress=$library/pgxs/src/test/regress/pg_regress
[ -x "$regress" ] || die "$regress not found"

if [ "${1:-}" = --wal ]; then
	shift
	compare_wal "$@"
	exit
fi

fetch_suite
for name in "${runs[@]}"; do
	run_suite "$name" "$@"
done
print_report
