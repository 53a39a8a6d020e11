#!/usr/bin/env bash
# Upgrades three real nodes from an older commit to the working tree by rolling restart, under load. After each step every node is
# killed once and catches up by a snapshot. Every acknowledged write must be there at the end.
#   scripts/upgrade.sh [REF]
#     REF  the commit to upgrade from (default 9afe1c3, the last release)
# A failure keeps the nodes' data and logs and says where.
set -euo pipefail
cd "$(dirname "$0")/.."
ref=${1:-9afe1c3}
usage() { sed -n '2,6p' scripts/upgrade.sh | sed 's/^# \{0,1\}//'; }
case "$ref" in --help | -h) usage; exit ;; -*) usage >&2; exit 2 ;; esac
[ $# -le 1 ] || { usage >&2; exit 2; }
git cat-file -e "$ref^{commit}" 2>/dev/null || { echo "no commit $ref here; in a shallow clone, run: git fetch --unshallow" >&2; exit 1; }
old=$(mktemp -d)
trap 'rm -rf "$old"' EXIT
git archive "$ref" | tar -x -C "$old"
go build -C "$old" -buildvcs=false -o flotilla-old ./cmd/flotilla
go test ./integration -count=1 -v -timeout 30m -run '^TestRollingUpgrade$' -old "$old/flotilla-old"
