#!/usr/bin/env bash
# Runs the library's benchmark (integration/peers) on the working tree and on an older commit, in alternating order.
#   scripts/library.sh REF [FLAG]...   REF is 0.5 (d245e5d7) or later; the flags go to the benchmark, and -help lists them
# Both sides run today's loads and count the same costs. The older one is built once, and kept in bin/.
set -euo pipefail
cd "$(dirname "$0")/.."
usage() { sed -n '2,4s/^# //p' scripts/library.sh; }
case "${1:--}" in --help | -h) usage; exit ;; -*) usage >&2; exit 2 ;; esac
commit=$(git rev-parse --verify --quiet --short=9 "$1^{commit}") || { echo "no commit $1 here; in a shallow clone, run: git fetch --unshallow" >&2; exit 1; }

shared=(integration/peers/{alone,bench,system} integration/etcd/rig/{alarm,network,slowdisk})
older=$PWD/bin/peers-$commit-$(find "${shared[@]}" -name '*.go' | sort | xargs cat | git hash-object --stdin | cut -c1-9)
if [ ! -x "$older" ]; then
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	git archive "$commit" | tar -x -C "$work"
	for folder in "${shared[@]}"; do
		rm -rf "${work:?}/$folder"
		cp -r "$folder" "$work/$folder"
	done
	# The slow disks need a module that an older commit may lack.
	go get -C "$work/integration/peers" "$(go list -C integration/peers -m -f '{{.Path}}@{{.Version}}' github.com/hanwen/go-fuse/v2)"
	go build -C "$work/integration/peers" -buildvcs=false -o "$older" ./alone
fi
go build -C integration/peers -buildvcs=false -o "$PWD/bin/peers" ./alone
bin/peers -older "$older" "${@:2}"
