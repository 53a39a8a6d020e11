#!/usr/bin/env bash
# Kills real nodes with SIGKILL under load and checks that every acknowledged write is there afterwards, once.
#   scripts/chaos-kill.sh [--rounds N] [--tries N] [--ops N] [--puts N] [--timing]
#     --rounds N  rounds of killing all three nodes at once (default 5; the long run: 50)
#     --tries N   leaders killed one at a time, with the time to the next acknowledged write (default 3; 100)
#     --ops N     operations of a history under random kills, checked for linearizability (default 8000; 100000)
#     --puts N    writes before the first fault (default 2000; 10000)
#     --timing    one test at a time, and time bounds are enforced: needs a quiet machine
# A failure keeps the nodes' data and logs and says where.
set -euo pipefail
cd "$(dirname "$0")/.."
case "${1:-}" in --help | -h) sed -n '2,9s/^# //p' scripts/chaos-kill.sh; exit ;; esac
export TMPDIR=${TMPDIR:-/tmp} # keeps the nodes' data on a real disk
exec go test -tags e2e ./integration -count=1 -v -parallel 3 -timeout 3h -rounds 5 -tries 3 -ops 8000 -puts 2000 \
	-run '^Test(KillAllAtOnce|LeaderKilled|LinearizableUnderKills|StaleReadsAreFound|PausedMetadataLeader)$' "$@"
