#!/usr/bin/env bash
# Prints what many groups cost three real processes: creating them, idling, a restart, kill -9 of a node, a fourth node, a backup.
#   scripts/scale.sh [GROUPS [IDLE [STAGES]]]    defaults: 10000 groups, watched idle for 10s, idle,crash,restart,kill,join,save
# The times need a quiet machine. A failure keeps the nodes' data and logs and says where.
set -euo pipefail
cd "$(dirname "$0")/.."
if [[ ! ${1:-10000} =~ ^[0-9]+$ ]]; then
	sed -n '2,4s/^# //p' scripts/scale.sh
	[[ $1 == --help || $1 == -h ]] && exit
	exit 2
fi
export TMPDIR=${TMPDIR:-/tmp} # keeps the nodes' data on a real disk
exec go test -tags e2e,long ./integration -count=1 -v -timing -timeout 30m -run '^TestScale$' -scale-groups "${1:-10000}" -scale-idle "${2:-10s}" ${3:+-scale-stages "$3"}
