#!/usr/bin/env bash
# Starts two services, in Go and in Python, that share notes in one database. A client writes
# through one service and reads through the other, with and without the token. `make example` runs
# this script in a demo whose followers lag by half a second.
set -euo pipefail
cd "$(dirname "$0")/.."

psql -qc "CREATE TABLE notes (id bigint GENERATED ALWAYS AS IDENTITY, text text)"
bin/examples/go -listen 127.0.0.1:18081 &
services=$!
/usr/bin/python3 examples/python/service.py --listen 127.0.0.1:18082 &
services="$services $!"
cookies=$(mktemp)
trap 'kill $services 2>/dev/null; wait $services 2>/dev/null || true; rm -f "$cookies"' EXIT
go=http://127.0.0.1:18081/notes python=http://127.0.0.1:18082/notes
for url in $go $python; do
	curl -s --retry 50 --retry-delay 0 --retry-connrefused -o /dev/null "$url"
done

failed=0
# check_read URL WANTED LABEL CURL-ARGUMENTS... prints the notes and fails if WANTED is missing.
check_read() {
	local url=$1 wanted=$2 what=$3 got
	shift 3
	got=$(curl -s "$@" "$url")
	echo "$what: $got"
	[ -z "$wanted" ] || [[ $got == *"\"$wanted\""* ]] || { echo "  wanted: $wanted"; failed=1; }
}

for writer in $go $python; do
	reader=$([ "$writer" = "$go" ] && echo $python || echo $go)
	note="written to ${writer#http://}"
	token=$(curl -s -D - -o /dev/null -c "$cookies" -d "$note" "$writer" | tr -d '\r' | sed -n 's/^Lsnproxy-Token: //Ip')
	echo "$note, token $token"
	check_read "$reader" "" "  the other service, without the token" # the note may be missing
	check_read "$reader" "$note" "  the other service, token in a header" -H "Lsnproxy-Token: $token"
	check_read "$reader" "$note" "  the other service, token in a cookie" -b "$cookies"
done
exit $failed
