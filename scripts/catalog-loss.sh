#!/usr/bin/env bash
# Kills three voters of group 0 for good, judges the tenants without it, and recovers all. See integration/chaos/catalogloss.
#   scripts/catalog-loss.sh --keyspaces 200 --time 15m
# FLOTILLA_BIN names the program. Without it, the working tree is built.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd -P)
if [ -z "${FLOTILLA_BIN:-}" ]; then
	export FLOTILLA_BIN=$root/bin/catalog-loss-flotilla
	go build -C "$root" -buildvcs=false -ldflags=-w -o "$FLOTILLA_BIN" ./cmd/flotilla
fi
go build -C "$root/integration/chaos" -buildvcs=false -ldflags=-w -o "$root/bin/catalog-loss" ./catalogloss
exec "$root/bin/catalog-loss" "$@"
