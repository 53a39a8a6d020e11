#!/usr/bin/env bash
# Adds to each function that a run of chaos.sh --cover has never entered the name of a test that enters it, or "none".
#   scripts/entered.sh never-entered.txt              # tries the functions' own packages, and then their users
#   scripts/entered.sh never-entered.txt salvage      # tries only these packages, for the functions that have no test yet
set -euo pipefail
list=$(realpath "${1:?give the file never-entered.txt of a run}")
cd "$(dirname "$0")/.."
go build -C integration/chaos -buildvcs=false -ldflags=-w -o "$PWD/bin/entered" ./cover/entered
exec bin/entered "$list" "${@:2}"
