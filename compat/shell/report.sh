# shellcheck shell=bash
# Reporting for the shell test programs. They print one line per feature: "feature ok|FAIL|none
# detail".

one_line() { tr -s '[:space:]' ' ' | sed 's/ $//'; }

# feature NAME FUNCTION runs a feature test. FUNCTION must print the same on every run.
feature() {
	local out status
	# Run the test in a subshell that exits at the first failing command. This must not be part of a
	# condition, because bash ignores set -e there.
	out=$(set -euo pipefail; "$2" 2>&1)
	status=$?
	if [ $status -eq 0 ]; then
		echo "$1 ok $(one_line <<<"$out")"
	else
		echo "$1 FAIL $(one_line <<<"$out") (exit status $status)"
	fi
}

# name SUFFIX prints an object name that is unique to this copy of this program.
name() { echo "${COMPAT_NAME:-compat}_$1"; }
