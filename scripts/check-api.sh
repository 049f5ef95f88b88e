#!/usr/bin/env bash
# Compares the exported Go API with that of a released commit. Called by make lint.
#   scripts/check-api.sh COMMIT
set -euo pipefail
cd "$(dirname "$0")/.."
if ! git cat-file -e "$1^{commit}" 2>/dev/null; then
	echo "lint: API check skipped: this checkout lacks the history up to $1" >&2
	exit 0
fi
released=$(mktemp -d)
trap 'rm -rf "$released"' EXIT
git archive "$1" | tar -x -C "$released"
GOFLAGS=-trimpath bin/tools/apicheck "$released" . tools/apicheck/accepted.txt
