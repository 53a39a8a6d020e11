#!/usr/bin/env bash
# Three real flotilla processes on loopback, with certificates. They also serve the keyspace "default" over etcd's API, with TLS.
#   scripts/cluster.sh up|down [--wipe]|status|start ID|kill ID|signal ID NAME|endpoints
# State lives in $FLOTILLA_CLUSTER_DIR (default .cluster at the top of the repository). $FLOTILLA_NODES (default 3) is the number of nodes.
# The ports are those of flotilla dev. They count up from UDP 7400 for peers, TCP 7480 for HTTP, and TCP 2379 for etcd's API.
# Another $FLOTILLA_BASE_PORT moves them to UDP BASE, TCP BASE+80 and TCP BASE. $FLOTILLA_ETCD_PORT moves only the last.
# $FLOTILLA_BIN names a program that needs no building.
# Further flags of serve come from its environment: FLOTILLA_SNAPSHOT_THRESHOLD=64KiB scripts/cluster.sh up.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
dir=${FLOTILLA_CLUSTER_DIR:-$root/.cluster}
[[ $dir != "$PWD"/* ]] || dir=${dir#"$PWD"/} # keeps the printed commands short
base=${FLOTILLA_BASE_PORT:-7400}
etcd_base=${FLOTILLA_ETCD_PORT:-$((base == 7400 ? 2379 : base))}
nodes=${FLOTILLA_NODES:-3}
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
	sed -n '2,8s/^# //p' "$0"
}

node() { # node ID: fails unless ID names a node
	ids | grep -qx -- "$1" || { echo "no node $1: 1 to $nodes" >&2; exit 2; }
}

alive() { [ -f "$dir/$1.pid" ] && kill -0 "$(cat "$dir/$1.pid")" 2>/dev/null; }

build() {
	mkdir -p "$dir"
	if [ -z "${FLOTILLA_BIN:-}" ]; then
		echo "building $bin; the first time takes a few minutes" >&2
		go build -C "$root" -o "$(cd "$dir" && pwd)/flotilla" ./cmd/flotilla
	fi
	[ -f "$dir/ca/ca.crt" ] || {
		"$bin" cert init --out "$dir/ca"
		for id in $(ids); do
			"$bin" cert node --ca "$dir/ca" --node-id "$id" --host 127.0.0.1,localhost --out "$dir/tls-$id"
		done
		"$bin" cert client --ca "$dir/ca" --role all --out "$dir/tls-client"
	} >/dev/null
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

# create_keyspace hides the command's advice on how to connect, because up prints its own.
create_keyspace() {
	local said
	said=$("$bin" keyspace create default --timeout 1m "${client[@]}" 2>&1) || { echo "$said" >&2; return 1; }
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
	echo "If a port is taken, stop the flotilla dev or the etcd that has it, or choose other ports: see $0 --help" >&2
	exit 1
}

case "${1:-} $#" in # the command and how many words there are
"up 1" | "down "[12] | "status "* | "start 2" | "kill 2" | "signal 3" | "endpoints 1") ;;
"--help 1" | "-h 1") usage; exit ;;
*) usage >&2; exit 2 ;;
esac
case "$1" in
up)
	build
	started=()
	for id in $(ids); do alive "$id" || started+=("$id"); done
	for id in "${started[@]}"; do start "$id"; done
	for id in $(ids); do
		wait_ready "$id" || give_up "${started[@]}"
		cat "$dir/$id.out"
	done
	"$bin" keyspace show default "${client[@]}" >/dev/null 2>&1 || create_keyspace
	show try: "$bin" kv put greeting hello "${client[@]}"
	show try: "$bin" etcd put greeting hello "${etcd_client[@]}"
	;;
down)
	[ "${2:---wipe}" = --wipe ] || { usage >&2; exit 2; }
	for id in $(ids); do stop "$id" TERM; done
	[ "${2:-}" != --wipe ] || rm -rf "$dir"
	;;
status)
	[ -d "$dir/tls-client" ] || { echo "no cluster in $dir: scripts/cluster.sh up" >&2; exit 1; }
	"$bin" status "${client[@]}" "${@:2}"
	;;
start) node "$2"; start "$2"; wait_ready "$2" ;;
kill) node "$2"; stop "$2" KILL ;;
signal)
	node "$2"
	alive "$2" || { echo "node $2 is not running" >&2; exit 1; }
	kill "-$3" "$(cat "$dir/$2.pid")"
	;;
endpoints) addresses peer_port ;;
esac
