#!/usr/bin/env bash
# Records the fixtures that integration/released/testdata lacks: it builds a release, runs it once, and stores what it has left behind.
#   scripts/fixtures.sh [NAME...]
#     NAME  record only these, such as 0.9 or 0.9-level8
# A fixture that exists stays as it is. After a release, add its commit and its name below.
# The programs are kept in bin/, or in the folder FLOTILLA_RELEASES. It needs Linux and the git history.
set -euo pipefail
cd "$(dirname "$0")/.."
commits=([1]=9afe1c3 [2]=36900b6 [3]=2f946b7 [4]=d2de8835 [5]=d245e5d7 [6]=bf28cffce [7]=b152776e0 [8]=dc8754a3d [9]=6011c82cd [10]=d4ebc0350)
names=(0.1 0.2 0.3 0.4 0.5 0.6 0.7 0.8 0.9 0.10 0.9-level2 0.9-level8 0.5-revoked-node 0.8-embedder 0.10-standby)
usage() { sed -n '2,6p' scripts/fixtures.sh | sed 's/^# \{0,1\}//'; }
case "${1:-}" in
"") ;;
--help | -h) usage; exit ;;
-*) usage >&2; exit 2 ;;
*) names=("$@") ;;
esac
programs=${FLOTILLA_RELEASES:-$PWD/bin}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# build N PACKAGE builds a main package of release 0.N, and sets program to its path.
build() {
	program=$programs/${2##*/}-0.$1
	[ ! -x "$program" ] || return 0
	mkdir -p "$programs" "$work/$1"
	git archive "${commits[$1]}" | tar -x -C "$work/$1"
	go build -C "$work/$1" -trimpath -buildvcs=false -ldflags='-s -w' -o "$program.$$" "./$2"
	mv "$program.$$" "$program"
}

go build -o "$work/record" ./integration/released/record
for name in "${names[@]}"; do
	archive=integration/released/testdata/$name.tar.zst
	[ ! -e "$archive" ] || continue
	[[ $name =~ ^0\.([0-9]+)(-level([0-9]+)|-revoked-node|-embedder|-standby)?$ ]] || { usage >&2; exit 2; }
	release=${BASH_REMATCH[1]} package=cmd/flotilla flags=()
	case ${BASH_REMATCH[2]} in
	-level*) # The release of that level founds the cluster.
		founder=${BASH_REMATCH[3]}
		build "$release" "$package"
		release=$founder flags=(-then "$program")
		;;
	-revoked-node) flags=(-revoke-node) ;;
	-standby) flags=(-standby) ;;
	-embedder) package=integration/versions/program flags=(-embedder) ;;
	esac
	build "$release" "$package"
	echo "--- $name"
	"$work/record" -release "$release" -program "$program" "${flags[@]}" "$archive"
done
