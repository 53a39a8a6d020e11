#!/usr/bin/env bash
# Three real flotilla processes on loopback, with certificates. They also serve the keyspace "default" over etcd's API, with TLS.
#   scripts/cluster.sh up|down [--wipe]|status|start ID|kill ID|signal ID NAME|endpoints
# State lives in $FLOTILLA_CLUSTER_DIR (default .cluster at the top of the repository). $FLOTILLA_NODES (default 3) is the number of nodes.
# The ports are those of flotilla dev. They count up from UDP 7400 for peers, TCP 7480 for HTTP, and TCP 2379 for etcd's API.
# Another $FLOTILLA_BASE_PORT moves them to UDP BASE, TCP BASE+80 and TCP BASE. $FLOTILLA_ETCD_PORT moves only the last.
# From up until down, the cluster keeps its ports and its number of nodes.
# $FLOTILLA_BIN names a program that needs no building.
# Further flags of serve come from its environment: FLOTILLA_SNAPSHOT_THRESHOLD=64KiB scripts/cluster.sh up.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
dir=${FLOTILLA_CLUSTER_DIR:-$root/.cluster}
base=7400 etcd_base='' nodes=3
[ ! -f "$dir/layout" ] || read -r base etcd_base nodes <"$dir/layout"
base=${FLOTILLA_BASE_PORT:-$base}
etcd_base=${FLOTILLA_ETCD_PORT:-${etcd_base:-$((base == 7400 ? 2379 : base))}}
nodes=${FLOTILLA_NODES:-$nodes}
bin=${FLOTILLA_BIN:-$dir/flotilla}

peer_port() { echo $((base + $1 - 1)); }
http_port() { echo $((base + 80 + $1 - 1)); }
etcd_port() { echo $((etcd_base + $1 - 1)); }
ids() { seq 1 "$nodes"; }

initial_cluster() {
	local list=() id
	for id in $(ids); do list+=("$id=127.0.0.1:$(peer_port "$id")"); done
	(IFS=,; echo "${list[*]}")
}

addresses() { # addresses peer_port|etcd_port
	local list=() id
	for id in $(ids); do list+=("127.0.0.1:$("$1" "$id")"); done
	(IFS=,; echo "${list[*]}")
}

# Flags, not exports: FLOTILLA_TLS_DIR would name the certificate of a serve started in the same shell too.
client=(--endpoints "$(addresses peer_port)" --tls-dir "$dir/tls-client")
etcd_client=(--etcd-endpoints "$(addresses etcd_port)" --tls-dir "$dir/tls-client")

# show LABEL WORD... prints a command so that it can be pasted into a shell.
show() {
	local line=$1 word
	for word in "${@:2}"; do
		[[ $word =~ ^[[:alnum:]_./:=,-]+$ ]] || printf -v word %q "$word"
		line+=" $word"
	done
	echo "$line"
}

usage() {
	sed -n '2,9s/^# //p' "$0"
}

node() { # node ID: fails unless ID names a node
	ids | grep -qx -- "$1" || { echo "no node $1: 1 to $nodes" >&2; exit 2; }
}

alive() { [ -f "$dir/$1.pid" ] && kill -0 "$(cat "$dir/$1.pid")" 2>/dev/null; }

running() { # prints the ids of the nodes that run
	local file id
	for file in "$dir"/*.pid; do
		id=$(basename "$file" .pid)
		! alive "$id" || echo "$id"
	done
}

fail() { echo "$1" >&2; exit 1; }

require_cluster() { [ -d "$dir/tls-client" ] || fail "no cluster in $dir: scripts/cluster.sh up"; }

# record_layout makes sure that the commands which the script prints and runs fit the nodes that already run.
record_layout() {
	local layout="$base $etcd_base $nodes"
	[ -z "${FLOTILLA_ETCD_LISTEN:-}" ] || fail "unset FLOTILLA_ETCD_LISTEN: the script gives each node a port, from FLOTILLA_ETCD_PORT on"
	[ -z "$(running)" ] || grep -qsx "$layout" "$dir/layout" || fail "nodes run with other ports, or in another number: $0 down first"
	echo "$layout" >"$dir/layout"
}

build() {
	[ -z "${FLOTILLA_BIN:-}" ] || return 0
	echo "building $bin; the first time takes a few minutes" >&2
	go build -C "$root" -o "$(cd "$dir" && pwd)/flotilla" ./cmd/flotilla
}

issue_certificates() {
	local id
	[ -f "$dir/ca/ca.crt" ] || "$bin" cert init --out "$dir/ca"
	for id in $(ids); do
		[ -f "$dir/tls-$id/node.crt" ] ||
			"$bin" cert node --ca "$dir/ca" --node-id "$id" --host 127.0.0.1,localhost --out "$dir/tls-$id"
	done
	[ -f "$dir/tls-client/client.crt" ] || "$bin" cert client --ca "$dir/ca" --role all --out "$dir/tls-client"
}

start() {
	local id=$1
	alive "$id" && return
	local serve=("$bin" serve --node-id "$id" --data "$dir/node-$id" --tls-dir "$dir/tls-$id"
		--listen "127.0.0.1:$(peer_port "$id")" --http "127.0.0.1:$(http_port "$id")"
		--etcd-listen "127.0.0.1:$(etcd_port "$id")" --etcd-tls --initial-cluster "$(initial_cluster)")
	show "node $id:" "${serve[@]}"
	: >"$dir/$id.out"
	nohup "${serve[@]}" >>"$dir/$id.out" 2>>"$dir/$id.log" </dev/null &
	echo $! >"$dir/$id.pid"
}

wait_ready() {
	local id=$1 deadline=$((SECONDS + ${2:-30}))
	until grep -q '^ready ' "$dir/$id.out"; do
		alive "$id" || { echo "node $id died; its last words:" >&2; tail -5 "$dir/$id.log" >&2; return 1; }
		[ "$SECONDS" -lt "$deadline" ] || { echo "node $id not ready in time; see $dir/$id.log" >&2; return 1; }
		sleep 0.05
	done
}

has_keyspace() { "$bin" keyspace show default "${client[@]}" >/dev/null 2>&1; }

# create_keyspace acts only once, so a keyspace that the user has deleted stays deleted. It hides the command's advice on
# how to connect, because up prints its own.
create_keyspace() {
	local said
	[ ! -f "$dir/keyspace-created" ] || return 0
	has_keyspace || said=$("$bin" keyspace create default --timeout 1m "${client[@]}" 2>&1) || fail "$said"
	touch "$dir/keyspace-created"
}

stop() { # stop ID SIGNAL
	alive "$1" || return 0
	local pid; pid=$(cat "$dir/$1.pid")
	kill "-$2" "$pid" 2>/dev/null || true
	while kill -0 "$pid" 2>/dev/null; do sleep 0.02; done
}

# give_up ID... stops these nodes, so that the next up can give all of them other ports.
give_up() {
	for id; do stop "$id" TERM; done
	[ -n "$(running)" ] || rm "$dir/layout"
	fail "If a port is taken, stop the flotilla dev or the etcd that has it. Or set FLOTILLA_ETCD_PORT, or for a new cluster FLOTILLA_BASE_PORT."
}

case "${1:-} $#" in # the command and how many words there are
"up 1" | "down "[12] | "status "* | "start 2" | "kill 2" | "signal 3" | "endpoints 1") ;;
"--help 1" | "-h 1") usage; exit ;;
*) usage >&2; exit 2 ;;
esac
case "$1" in
up)
	mkdir -p "$dir"
	record_layout
	build
	issue_certificates >/dev/null
	started=()
	for id in $(ids); do alive "$id" || started+=("$id"); done
	for id in "${started[@]}"; do start "$id"; done
	for id in $(ids); do
		wait_ready "$id" || give_up "${started[@]}"
		cat "$dir/$id.out"
	done
	create_keyspace
	show try: "$bin" kv put greeting hello "${client[@]}"
	! has_keyspace || show try: "$bin" etcd put greeting hello "${etcd_client[@]}"
	;;
down)
	[ "${2:---wipe}" = --wipe ] || { usage >&2; exit 2; }
	for id in $(running); do stop "$id" TERM; done
	rm -f "$dir/layout"
	[ "${2:-}" != --wipe ] || rm -rf "$dir"
	;;
status)
	require_cluster
	"$bin" status "${client[@]}" "${@:2}"
	;;
start) node "$2"; require_cluster; record_layout; start "$2"; wait_ready "$2" ;;
kill) node "$2"; stop "$2" KILL ;;
signal)
	node "$2"
	alive "$2" || fail "node $2 is not running"
	kill "-$3" "$(cat "$dir/$2.pid")"
	;;
endpoints) addresses peer_port ;;
esac
