#!/usr/bin/env bash
# Tries the working tree beside the last release. It runs that release's examples against it.
# Nodes of that release are upgraded, taken back and upgraded again under load. Nothing may be lost.
#   scripts/upgrade.sh [--all]
#     --all  also the long runs: each node is killed at each step, and catches up by a snapshot; an unfinalized cluster is upgraded too; stopped clusters of 0.9, 0.8 and 0.2 start
# FLOTILLA_BIN names a build of the working tree to use. TEST_EVENTS names a file to append the output of go test -json to.
# The programs of releases are kept in bin/. A failure keeps the nodes' data and logs and says where.
set -euo pipefail
cd "$(dirname "$0")/.."
release=d4ebc0350 v09=6011c82cd v08=dc8754a3d v02=36900b6
usage() { sed -n '2,7p' scripts/upgrade.sh | sed 's/^# \{0,1\}//'; }
[ $# -le 1 ] || { usage >&2; exit 2; }
all=false tags=e2e,upgrade tests='UpgradeCanBeUndone|MinLevel.*'
case "${1:-}" in
"") ;;
--all) all=true tags+=,long tests+='|RollingUpgrade|KeyspacesDuringUpgrade|UpgradeKeepsACloneOut|NewSettingIsRefusedBesideOlderNodes' ;;
--help | -h) usage; exit ;;
*) usage >&2; exit 2 ;;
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
	git ls-tree -r --name-only "$release" | grep -E '(^|/)example[^/]*_test\.go$' | xargs git archive "$release" go.mod go.sum | tar -x -C "$program"
	if $all; then
		go mod edit -module program -require flotilla@v0.0.0 -replace "flotilla=$PWD" "$program/go.mod"
		go mod tidy -C "$program" # as after any upgrade: flotilla may need modules that the older version did not
	else # as a dependency, flotilla would be compiled a second time under -trimpath; in a workspace it is not
		rm "$program/go.mod" "$program/go.sum"
		(root=$PWD && cd "$program" && go mod init program 2>/dev/null && go work init . "$root")
	fi
	(cd "$program" && go_test -run '^Example' ./...)
}

require() {
	git cat-file -e "$1^{commit}" 2>/dev/null || { echo "no commit $1 here; in a shallow clone, run: git fetch --unshallow" >&2; exit 1; }
}

# build COMMIT leaves the program of a release in bin/flotilla-COMMIT.
build() {
	local program=$PWD/bin/flotilla-$1
	[ ! -x "$program" ] || return 0
	require "$1"
	mkdir -p bin "$work/$1"
	git archive "$1" | tar -x -C "$work/$1"
	# With -trimpath, Go's build cache has the release from the last run, although its directory is another.
	go build -C "$work/$1" -trimpath -buildvcs=false -ldflags='-s -w' -o "$program.$$" ./cmd/flotilla
	mv "$program.$$" "$program"
}

require "$release"
run_examples
build "$release"
if $all; then
	build "$v09"
	build "$v08"
	build "$v02"
	export FLOTILLA_09=$PWD/bin/flotilla-$v09 FLOTILLA_08=$PWD/bin/flotilla-$v08 FLOTILLA_02=$PWD/bin/flotilla-$v02
fi
go_test -tags "$tags" -timeout 1h ./integration -run "^Test($tests)\$" -old "$PWD/bin/flotilla-$release"
go_test -tags "$tags" ./integration/versions -release "$release" # a program with a machine of its own
