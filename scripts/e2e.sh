#!/usr/bin/env bash
# Runs tests with real processes at full size. The gate runs the same tests at a small size.
#   scripts/e2e.sh members [FLAG]...     grows, shrinks and wipes clusters under load, with kills at ten places of a join and a removal
#     --places N     at how many of the ten places a node is killed (default 10)
#   scripts/e2e.sh snapshots [FLAG]...   a node catches up under load, is killed at each step of an install, and disks stay bounded
#     --state-mib N  written while the node is down (default 1024; from 1024 on the limits are checked)
#     --installs N   kills at each of the ten steps (default 10)
#     --soak D       how long to write at full speed (default 10m)
#   scripts/e2e.sh page [DIR]            the status page in Chromium (or $CHROMIUM); with DIR it fills the charts and leaves screenshots
# With --timing, members and snapshots also enforce time bounds, which needs a quiet machine. Other flags go to go test.
# A failure keeps the nodes' data and logs and says where.
set -euo pipefail
usage() { sed -n '2,11s/^# //p' "$0"; }
run() { exec go test -C "$(dirname "$0")/.." -tags e2e -count=1 "$@"; }
on_disk() { TMPDIR=${TMPDIR:-/tmp} run ./integration -v "$@"; }
case "${1:-}" in
--help | -h) usage ;;
members)
	on_disk -parallel 3 -timeout 30m -places 10 \
		-run '^Test(MembersUnderLoad|MembersUnderKills|WipedNodeRejoins|RemovedWhileDown|CopiedDirectory)$' "${@:2}"
	;;
snapshots)
	on_disk -parallel 1 -timeout 2h -state-mib 1024 -installs 10 -soak 10m \
		-run '^Test(CatchUpBySnapshot|KilledWhileInstalling|DiskStaysBounded)$' "${@:2}"
	;;
page)
	flags=(-browser "${CHROMIUM:-chromium}")
	if [ $# -gt 1 ]; then
		mkdir -p -- "$2"
		flags+=(-pictures "$(cd -- "$2" && pwd)" -warm-up 2m)
	fi
	run ./server -timeout 6m -run 'InBrowser$' "${flags[@]}"
	;;
*)
	usage >&2
	exit 2
	;;
esac
