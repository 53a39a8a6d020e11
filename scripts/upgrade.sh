#!/usr/bin/env bash
# Tries the working tree beside released versions. It compiles the examples of every release against it, and runs those of the last.
# Nodes of that release are upgraded, taken back and upgraded again under load, and a backup of that release is restored. Nothing may be lost.
#   scripts/upgrade.sh [--all | REF]
#     --all  every test for every release, also the long runs: each node is killed at each step, and catches up by a snapshot
#     REF    every test for that commit only
# FLOTILLA_BIN names a build of the working tree to use. TEST_EVENTS names a file to append the output of go test -json to.
# The programs of releases are kept in bin/. A failure keeps the nodes' data and logs and says where.
set -euo pipefail
cd "$(dirname "$0")/.."
v01=9afe1c3 v02=36900b6 v03=2f946b7 v04=d2de8835 v05=d245e5d7 v06=bf28cffce v07=b152776e0 v08=dc8754a3d v09=6011c82cd
usage() { sed -n '2,8p' scripts/upgrade.sh | sed 's/^# \{0,1\}//'; }
[ $# -le 1 ] || { usage >&2; exit 2; }
releases=("$v09" "$v08" "$v07" "$v06" "$v05" "$v04" "$v03" "$v02" "$v01") # the last one first
refs=("${releases[@]}") all=true tags=e2e,upgrade,long
case "${1:-}" in
"") all=false tags=e2e,upgrade ;;
--all) ;;
--help | -h) usage; exit ;;
-*) usage >&2; exit 2 ;;
*) refs=("$1") ;;
esac
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

go_test() {
	if [ -z "${TEST_EVENTS:-}" ]; then
		go test -count=1 -v "$@"
		return
	fi
	go test -count=1 -json "$@" | while IFS= read -r event; do
		printf '%s\n' "$event" >>"$TEST_EVENTS" # line by line, because other steps of the gate append too
		printf '%s\n' "$event"
	done | jq -j --unbuffered '.Output // empty'
}

# The examples become a module of their own, so they can import only what another program can.
run_examples() {
	local program
	program=$(mktemp -d "$work/XXXXXX")
	git ls-tree -r --name-only "$ref" | grep -E '(^|/)example[^/]*_test\.go$' | xargs git archive "$ref" go.mod go.sum | tar -x -C "$program"
	if ! grep -q '^type frozenCounter' "$program"/*.go; then # in 0.1 an example uses this type of a test
		printf 'package flotilla_test\nimport "bytes"\n' >"$program/counter_test.go"
		git grep -hE '^(type |func \()frozenCounter' "$ref" -- ':(glob)*_test.go' >>"$program/counter_test.go"
	fi
	if $all; then
		go mod edit -module program -require flotilla@v0.0.0 -replace "flotilla=$PWD" "$program/go.mod"
		go mod tidy -C "$program" # as after any upgrade: flotilla may need modules that the older version did not
	else # as a dependency, flotilla would be compiled a second time under -trimpath; in a workspace it is not
		rm "$program/go.mod" "$program/go.sum"
		(root=$PWD && cd "$program" && go mod init program 2>/dev/null && go work init . "$root")
	fi
	if $all || [ "$ref" = "${releases[0]}" ]; then
		(cd "$program" && go_test -run '^Example' ./...)
	else # linking is what takes the time
		go list -C "$program" -export -test ./... >/dev/null
	fi
}

# Sets old to the program of $ref. Only those of releases are kept, because another name may stand for another commit next time.
build_old() {
	old=$work/flotilla-old
	[[ " ${releases[*]} " != *" $ref "* ]] || old=$PWD/bin/flotilla-$ref
	[ ! -x "$old" ] || return 0
	mkdir -p bin "$work/$ref"
	git archive "$ref" | tar -x -C "$work/$ref"
	# With -trimpath, Go's build cache has the release from the last run, although its directory is another.
	go build -C "$work/$ref" -trimpath -buildvcs=false -ldflags='-s -w' -o "$old.$$" ./cmd/flotilla
	mv "$old.$$" "$old"
}

# Prints the tests that apply to the version of $ref, besides OlderBackupRestores.
tests() {
	if [ "$ref" = "$v08" ]; then # only that release resumes a keyspace in place
		printf 'SetAsideKeyspacesUpgrade|'
		! $all || printf 'SetAsideKeyspacesStayInTheBackup|'
	fi
	if ! $all; then
		echo UpgradeCanBeUndone
	elif git merge-base --is-ancestor "$v03" "$ref"; then
		echo 'RollingUpgrade|KeyspacesDuringUpgrade|UpgradeCanBeUndone|NewSettingIsRefusedBesideOlderNodes'
	elif git merge-base --is-ancestor "$v02" "$ref"; then
		echo 'RollingUpgrade|KeyspacesDuringUpgrade|AuthBesideOlderNodes|UpgradeGate'
	else
		echo 'RollingUpgrade|FirstKeyspaceWaitsForTheUpgrade'
	fi
}

for ref in "${refs[@]}"; do
	git cat-file -e "$ref^{commit}" 2>/dev/null || { echo "no commit $ref here; in a shallow clone, run: git fetch --unshallow" >&2; exit 1; }
	echo "--- from $ref"
	run_examples
	if $all || [ "$ref" = "${releases[0]}" ]; then
		build_old
		go_test -tags "$tags" -timeout 1h ./integration -run "^Test(OlderBackupRestores|$(tests))\$" -old "$old"
		if git merge-base --is-ancestor "$v04" "$ref"; then # a program with a machine of its own
			go_test -tags "$tags" ./integration/versions -release "$ref"
		fi
	fi
done
