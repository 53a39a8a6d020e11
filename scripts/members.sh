#!/usr/bin/env bash
# Grows and shrinks a cluster of real processes under load, kills the node that matters at ten places of a join and of a removal, wipes
# a node's disk, removes one that is down, copies a directory; judges what clients saw with porcupine.
#   scripts/members.sh [--places N] [--timing]
#     --places N  at how many of the ten places somebody is killed (default 10)
#     --timing    one test at a time, and time bounds are enforced: needs a quiet machine
# A failure keeps the nodes' data and logs and says where.
set -euo pipefail
cd "$(dirname "$0")/.."
places=10
timing=false
export TMPDIR=${TMPDIR:-/tmp} # keeps the nodes' data on a real disk
while [ $# -gt 0 ]; do
	case "$1" in
	--places) places=$2 ;;
	--timing)
		timing=true
		shift
		continue
		;;
	--help | -h)
		sed -n '2,7p' scripts/members.sh | sed 's/^# \{0,1\}//'
		exit
		;;
	*)
		scripts/members.sh --help >&2
		exit 2
		;;
	esac
	shift 2
done
exec go test -tags e2e ./integration -count=1 -v -parallel 3 -timing="$timing" -timeout 30m \
	-run '^(TestMembersUnderLoad|TestMembersUnderKills|TestWipedNodeRejoins|TestRemovedWhileDown|TestCopiedDirectory)$' -places "$places"
