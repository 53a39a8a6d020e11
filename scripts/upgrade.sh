#!/usr/bin/env bash
# Upgrades three real nodes from an older commit to the working tree by rolling restart, under load. After each step every node is
# killed once and catches up by a snapshot. Every acknowledged write must be there at the end. Also restores a backup that the
# older commit has saved, uses and deletes keyspaces in a half-upgraded cluster, and runs that commit's examples against the working tree.
#   scripts/upgrade.sh [REF]
#     REF  the commit to upgrade from (default: 0.1, then 0.2 without the long run under load)
# A failure keeps the nodes' data and logs and says where.
set -euo pipefail
cd "$(dirname "$0")/.."
if [ $# -eq 0 ]; then
	scripts/upgrade.sh 9afe1c3
	UPGRADE_SKIP=TestRollingUpgrade exec scripts/upgrade.sh 36900b6
fi
ref=$1
usage() { sed -n '2,7p' scripts/upgrade.sh | sed 's/^# \{0,1\}//'; }
case "$ref" in --help | -h) usage; exit ;; -*) usage >&2; exit 2 ;; esac
[ $# -le 1 ] || { usage >&2; exit 2; }
git cat-file -e "$ref^{commit}" 2>/dev/null || { echo "no commit $ref here; in a shallow clone, run: git fetch --unshallow" >&2; exit 1; }
old=$(mktemp -d)
trap 'rm -rf "$old"' EXIT
git archive "$ref" | tar -x -C "$old"

# The examples become a module of their own, so they can import only what another program can.
program=$old/_program
examples=$(git ls-tree -r --name-only "$ref" | grep -E '(^|/)example[^/]*_test\.go$')
mkdir "$program"
xargs git archive "$ref" <<<"$examples" | tar -x -C "$program"
if ! grep -q '^type frozenCounter' "$program"/*.go; then # in 0.1 an example borrows this type from a test
	printf 'package flotilla_test\nimport "bytes"\n' >"$program/borrowed_test.go"
	grep -hE '^(type |func \()frozenCounter' "$old"/*_test.go >>"$program/borrowed_test.go"
fi
cp "$old/go.mod" "$old/go.sum" "$program"
go mod edit -module program -require flotilla@v0.0.0 -replace "flotilla=$PWD" "$program/go.mod"
go mod tidy -C "$program" # as after any upgrade: flotilla may need modules that the older version did not
go test -C "$program" -count=1 -v -run '^Example' ./...

go build -C "$old" -buildvcs=false -o flotilla-old ./cmd/flotilla
go test ./integration -count=1 -v -timeout 30m -run '^(TestRollingUpgrade|TestFirstKeyspaceWaitsForTheUpgrade|TestKeyspacesDuringUpgrade|TestAuthBesideOlderNodes|TestUpgradeGate|TestOlderBackupRestores)$' \
	-skip "${UPGRADE_SKIP:-}" -old "$old/flotilla-old"
