#!/usr/bin/env bash
# Follows docs/backup.md through two total losses in a row, with the same settings, authority and bucket. Then moments of all three
# lives must restore exactly: keys, values and their revisions.
#   scripts/disasters.sh [WAY...]    assemble: the whole cluster from one file; tenants: one by one into an empty cluster
# The ways (default: both) run side by side, each with three nodes on loopback. $FLOTILLA_BIN is the binary; without it, one is built.
set -euo pipefail
shopt -s inherit_errexit
[ $# -gt 0 ] || set -- assemble tenants
for way; do
	case $way in
	assemble | tenants) ;;
	-h | --help) sed -n '2,5s/^# //p' "$0"; exit ;;
	*) sed -n '2,5s/^# //p' "$0" >&2; exit 2 ;;
	esac
done
work=$(mktemp -d)
runs=()
trap 'kill "${runs[@]}" 2>/dev/null || true; wait; rm -rf "$work"' EXIT
bin=$(realpath "${FLOTILLA_BIN:-$work/flotilla}")
[ -n "${FLOTILLA_BIN:-}" ] || (cd "$(dirname "$0")/.." && go build -o "$bin" ./cmd/flotilla)
unset "${!FLOTILLA_@}"

fail() { echo "FAIL $way: $*" >&2; exit 1; }
offline() { timeout 120 "$bin" "$@" 2>>commands.log || fail "flotilla $*: $(tail -5 commands.log)"; }
ask() { offline "$@" --endpoints "$net.1:17400,$net.2:17400,$net.3:17400" --tls-dir admin --timeout 60s; }
etcd() { offline etcd "${@:2}" --keyspace "$1" --etcd-endpoints "$net.1:17379" --tls-dir admin --timeout 60s; }
contents() { etcd "$1" get key/ --prefix -o json; }

start_nodes() { # start_nodes [FLAG...]
	for id in 1 2 3; do
		"$bin" serve --node-id "$id" --data "data-$id" --tls-dir "tls-$id" --listen "$net.$id:17400" --etcd-listen "$net.$id:17379" \
			--etcd-tls --http "$net.$id:0" "$@" >>"node-$id.log" 2>&1 &
		nodes+=($!)
	done
	ask keyspace list >/dev/null
}

found_cluster() { start_nodes --initial-cluster "$members" --groups 1; }

lose_everything() {
	{ kill -KILL "${nodes[@]}"; wait "${nodes[@]}"; } 2>/dev/null || true
	nodes=()
	rm -rf data-?
}

# live LIFE starts the backup, and records two moments. Each life writes less than the one before, so the old logs are the longer ones.
live() {
	ask backup configure --to "$PWD/bucket" >/dev/null
	ask backup verify --latest >/dev/null # it waits for the first bases
	for moment in "$1-early" "$1-last"; do
		for tenant in a b; do
			for i in $(seq $((4 - $1))); do etcd "$tenant" put "key/$moment/$i" "$tenant$RANDOM" >/dev/null; done
			etcd "$tenant" put key/shared "$tenant $moment" >/dev/null
			contents "$tenant" >"$tenant-$moment.keys"
			grep -q "key/$moment/1" "$tenant-$moment.keys" || fail "keyspace $tenant lacks what was just written"
		done
		date -u +%FT%T.%3NZ >"$moment.time"
	done
	[ "$(ask backup verify -o json | grep -c '"live":true')" = 2 ] || fail "the backup of life $1 does not reach the running keyspaces"
}

recover_assemble() {
	offline backup assemble cluster.snap --force --from bucket --life latest >/dev/null
	for id in 1 2 3; do
		offline snapshot restore cluster.snap --node-id "$id" --data "data-$id" --tls-dir "tls-$id" --bump-revision 1000000000 \
			--initial-cluster "$members" >/dev/null
	done
	start_nodes
}

recover_tenants() {
	found_cluster
	for tenant in a b; do ask keyspace restore "$tenant" --from bucket --life latest --yes >/dev/null; done
}

expect() { contents "$1" | diff "$2.keys" - || fail "keyspace $1 is not as $2 was"; }
terms() { ask keyspace access a; ask keyspace get a; ask cert revoked -o json | grep -o '[0-9a-f]\{16,\}'; }

# check_life NUMBER ID restores its moments, one tenant by itself and the other out of an archive of that time.
check_life() {
	local from=(--from bucket --life "$2")
	offline backup verify "${from[@]}" >/dev/null
	for moment in "$1-early" "$1-last"; do
		ask keyspace restore a "${from[@]}" --at "$(cat "$moment.time")" --as "a-$moment" >/dev/null
		offline backup assemble "$moment.snap" "${from[@]}" --at "$(cat "$moment.time")" >/dev/null
		ask keyspace restore b --from "$moment.snap" --as "b-$moment" >/dev/null
		for tenant in a b; do expect "$tenant-$moment" "$tenant-$moment"; done
	done
}

follow_manual() {
	nodes=() members="1=$net.1:17400,2=$net.2:17400,3=$net.3:17400"
	cd "$(mktemp -d "$work/$way.XXXX")"
	trap lose_everything EXIT
	{
		for ca in ca their-ca; do offline cert init --out "$ca"; done
		for id in 1 2 3; do offline cert node --ca ca --node-id "$id" --host "$net.$id" --out "tls-$id"; done
		offline cert client --ca ca --out admin
		offline cert client --ca ca --keyspace a --out stolen
		found_cluster
		ask keyspace create a b
		ask keyspace trust a their-ca/ca.crt
		ask keyspace set a audit-writes on
		ask cert revoke stolen/client.crt
	} >/dev/null
	terms >first.terms
	for life in 1 2; do
		live "$life"
		lose_everything
		if [ "$way" = assemble ]; then recover_assemble; else recover_tenants; fi
		for tenant in a b; do expect "$tenant" "$tenant-$life-last"; done
		terms | diff first.terms - || fail "trust, settings or revocations have changed with loss $life"
	done
	live 3
	mapfile -t lives < <(offline backup lives --from bucket -o json | sed 's/.*"life":"\([^"]*\)".*/\1/')
	[ "${#lives[@]}" = 3 ] || fail "the bucket has ${#lives[@]} lives"
	for life in 3 2 1; do check_life "$life" "${lives[life - 1]}"; done
	echo "ok $way: two losses, and 12 states of three lives are exact ($SECONDS s)"
}

for way; do
	net=127.$((100 + $$ % 100)).${#runs[@]}
	(follow_manual) &
	runs+=($!)
done
failed=0
for run in "${runs[@]}"; do wait "$run" || failed=1; done
runs=()
[ "$failed" = 0 ]
