#!/bin/sh
# Runs a test binary in a session of its own: go test -exec scripts/own-session.sh
#
# With autogroups (sched(7)), Linux divides the CPU equally among sessions, and every PostgreSQL
# process starts one. All test binaries together would then get the share of a single backend, and
# miss their timeouts. The new session has no terminal, so this script passes on Ctrl-C.
env --default-signal=INT,QUIT setsid "$@" &
trap 'kill -TERM -$!' HUP INT TERM
trap 'kill -QUIT $!; wait $!' QUIT
wait $!
