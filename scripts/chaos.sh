#!/usr/bin/env bash
# Runs real nodes under load and faults, and judges what their clients saw. The program is in integration/chaos.
#   scripts/chaos.sh --time 10m --nodes 5 --faults all --seed 1
#   scripts/chaos.sh --help
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd -P)
go build -C "$root/integration/chaos" -buildvcs=false -ldflags=-w -o "$root/bin/chaos" .
exec "$root/bin/chaos" --source "$root" "$@"
