#!/usr/bin/env bash
# Compares keyspaces with real etcd and its clients, as processes on loopback.
#   scripts/etcd.sh [short] [FLAG]...   the tests without the tag long, at their small size; flags go to go test
#   scripts/etcd.sh common [FLAG]...    only etcd's own tests/common, on open and closed keyspaces; -only REGEXP chooses among them
#   scripts/etcd.sh long [FLAG]...      20 new seeds, and ten minutes with a kill every ten seconds, on a real disk
#   scripts/etcd.sh failover [FLAG]...  160 lost nodes and two rolling restarts, under keyspaces and counters: no write may fail; as root
#   scripts/etcd.sh heavy [FLAG]...     a tenant with a million keys and 1.5 GiB beside 50 quiet ones, on nodes of 1 GiB
#   scripts/etcd.sh placement [FLAG]... zones and a dead node under 1,000 keyspaces, a new replication, a skewed load; 15 minutes
#   scripts/etcd.sh backup [FLAG]...    what the continuous backup costs and loses, and how long a restore takes; 6 minutes
#   scripts/etcd.sh bench [ARG]...      measures beside etcd and at scale; -h lists the scenarios
# The flag -releases 3.4,3.5,3.6,3.7 compares with older etcds too. 3.4 is Debian's, which scripts/programs.sh --ready fetches.
# FLOTILLA_BIN, ETCD_BIN, ETCD35_BIN, ETCD36_BIN, ETCDCTL_BIN and ETCDUTL_BIN name programs that need no building.
# A failure keeps the nodes' data and logs and says where.
set -euo pipefail
module=$(dirname "$0")/../integration/etcd
usage() { sed -n '2,13s/^# //p' "$0"; }
case "${1:-short}" in
--help | -h) usage ;;
short) exec go test -C "$module" -count=1 . ./check ./common ./bench ./rig/syncs ./rig/slowdisk "${@:2}" ;;
-*) exec go test -C "$module" -count=1 . "$@" ;;
common) exec go test -C "$module" -count=1 -v -tags long ./common "${@:2}" ;;
long)
	export TMPDIR=${TMPDIR:-/tmp}
	exec go test -C "$module" -count=1 -v -timeout 3h -tags long -parallel 3 . -releases 3.7 -seed "$RANDOM" -seeds 20 -steps 10000 -aged-tokens -kill-for 10m -kill-every 10s "${@:2}"
	;;
failover)
	exec go test -C "$module" -count=1 -v -timeout 1h ./failover -groups 10 -kills 100 -freezes 20 -partitions 20 -blips 20 -restarts 10 -pause 1s "${@:2}"
	;;
heavy)
	export TMPDIR=${TMPDIR:-/tmp}
	exec go test -C "$module" -count=1 -v -timeout 1h -tags long . -releases 3.7 -run '^TestHeavyTenant$' -heavy-keys 1000000 -heavy-mib 1536 "${@:2}"
	;;
placement)
	export TMPDIR=${TMPDIR:-/tmp}
	exec go test -C "$module" -count=1 -v -timeout 1h -tags manual . -placement -run '^Test(ZonesAndADeadNode|ReplicationRisesAndFalls|BusyKeyspacesSpreadOut)$' "${@:2}"
	;;
backup)
	export TMPDIR=${TMPDIR:-/tmp}
	exec go test -C "$module" -count=1 -v -timeout 1h -tags manual . -backup -run '^Test(LossOfAllNodes|CostOfBackup|BackupAtRest|TimeOfRestoreAndCopy)$' "${@:2}"
	;;
bench) exec go run -C "$module" ./bench "${@:2}" ;;
*)
	usage >&2
	exit 2
	;;
esac
