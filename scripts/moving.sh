#!/usr/bin/env bash
# Tries the migration from a live source (keyspace follow, compare, switch) with real processes of etcd 3.4, etcd 3.7 and flotilla.
#   scripts/moving.sh [short] [FLAG]...   the trials at their small size; flags go to go test
#   scripts/moving.sh full [FLAG]...      every trial at its full size, one at a time, with a new seed; -run REGEXP chooses among them
#   scripts/moving.sh figures [FLAG]...   lag, cost to the source, and 200 idle standbys; 4 minutes, on a quiet machine
# Partitions need root. Etcd 3.4 is Debian's, which scripts/programs.sh --ready fetches. A trial that lacks either is skipped.
# FLOTILLA_BIN, CRASHPOINTS_BIN, ETCD_BIN and DEBIAN_ETCD_BIN name programs that need no building.
# The flag -tags=long adds the problems of a source, rolling upgrades and the cost of catching up. It builds etcd 3.5 and 3.6 (ETCD35_BIN, ETCD36_BIN) for them.
# A failure keeps the nodes' data and logs and says where.
set -euo pipefail
usage() { sed -n '2,9s/^# //p' "$0"; }
run() { exec go test -C "$(dirname "$0")/../integration/etcd" -count=1 ./moving "$@"; }
case "${1:-short}" in
--help | -h) usage ;;
short) run -parallel 4 "${@:2}" ;;
-*) run -parallel 4 "$@" ;;
full) run -v -tags long -timeout 3h -parallel 1 -full -seed "$RANDOM" "${@:2}" ;;
figures) TMPDIR=${TMPDIR:-/tmp} run -v -tags manual -run '^TestFigures' -full "${@:2}" ;;
*)
	usage >&2
	exit 2
	;;
esac
