#!/usr/bin/env bash
# Plants known faults, one at a time, and shows which check finds each (internal/testutil/mutant). A survivor is a failure.
# usage: scripts/mutants.sh [-quick | -claimed] [-list] [-json FILE] [-jobs N] [name ...]
#        scripts/mutants.sh -lies SEEDS [-seed FIRST] [-list] [-jobs N] [name ...]   proofs that lie, with which no key may be lost
set -euo pipefail
cd "$(dirname "$0")/.."
exec go run ./internal/testutil/mutant/cmd/mutants "$@"
