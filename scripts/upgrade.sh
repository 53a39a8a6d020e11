#!/usr/bin/env bash
# Tries the working tree beside released versions, with real nodes under load. It runs their examples against it, upgrades their
# clusters and restores their backups. The last release is also upgraded, taken back and upgraded again, and must lose nothing.
#   scripts/upgrade.sh [--all | REF]
#     --all  also the long runs for every release: each node is killed at each step, and catches up by a snapshot
#     REF    only that commit, with the long runs
# A failure keeps the nodes' data and logs and says where.
set -euo pipefail
cd "$(dirname "$0")/.."
v01=9afe1c3 v02=36900b6 v03=2f946b7
usage() { sed -n '2,7p' scripts/upgrade.sh | sed 's/^# \{0,1\}//'; }
[ $# -le 1 ] || { usage >&2; exit 2; }
refs=("$v03" "$v02" "$v01")
long='|RollingUpgrade|KeyspacesDuringUpgrade'
case "${1:-}" in
"") long='' ;;
--all) ;;
--help | -h) usage; exit ;;
-*) usage >&2; exit 2 ;;
*) refs=("$1") ;;
esac
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The examples become a module of their own, so they can import only what another program can.
run_examples() {
	local program=$old/_program
	mkdir "$program"
	git ls-tree -r --name-only "$ref" | grep -E '(^|/)example[^/]*_test\.go$' | xargs git archive "$ref" | tar -x -C "$program"
	if ! grep -q '^type frozenCounter' "$program"/*.go; then # in 0.1 an example borrows this type from a test
		printf 'package flotilla_test\nimport "bytes"\n' >"$program/borrowed_test.go"
		grep -hE '^(type |func \()frozenCounter' "$old"/*_test.go >>"$program/borrowed_test.go"
	fi
	cp "$old/go.mod" "$old/go.sum" "$program"
	go mod edit -module program -require flotilla@v0.0.0 -replace "flotilla=$PWD" "$program/go.mod"
	go mod tidy -C "$program" # as after any upgrade: flotilla may need modules that the older version did not
	go test -C "$program" -count=1 -v -run '^Example' ./...
}

# Prints the tests that apply to the version of $ref.
tests() {
	if git merge-base --is-ancestor "$v03" "$ref"; then
		echo 'UpgradeCanBeUndone|NewSettingIsRefusedBesideOlderNodes'
	elif git merge-base --is-ancestor "$v02" "$ref"; then
		echo 'KeyspacesDuringUpgrade|AuthBesideOlderNodes|UpgradeGate'
	else
		echo 'RollingUpgrade|FirstKeyspaceWaitsForTheUpgrade'
	fi
}

for ref in "${refs[@]}"; do
	git cat-file -e "$ref^{commit}" 2>/dev/null || { echo "no commit $ref here; in a shallow clone, run: git fetch --unshallow" >&2; exit 1; }
	echo "--- from $ref"
	old=$(mktemp -d "$work/XXXXXX")
	git archive "$ref" | tar -x -C "$old"
	run_examples
	# With -trimpath, Go's build cache has the release from the last run, although its directory is another.
	go build -C "$old" -trimpath -buildvcs=false -ldflags='-s -w' -o flotilla-old ./cmd/flotilla
	go test -tags e2e,upgrade ./integration -count=1 -v -timeout 30m -run "^Test(OlderBackupRestores|$(tests)$long)\$" -old "$old/flotilla-old"
done
