#!/usr/bin/env bash
# Plays a year of an unattended cluster in about 20 minutes, with real processes and step-ca's certificates of two minutes.
# It has 20 tenants under load, a backup, kube-apiserver and Patroni. Every machine is replaced twice, tenants come and go, and the bucket fails.
#   scripts/year.sh [FLAG]...   flags go to go test
#   scripts/year.sh -short      plays each kind of event once, with three tenants, in five minutes
#   scripts/year.sh -spoil      loses a write and lets a certificate expire, and so must fail for both
# It needs root on Debian, and runs in namespaces of its own. A failure keeps data and logs and says where.
# The first run builds kube-apiserver and step-ca, which takes about 15 minutes of CPU. APISERVER_BIN names a binary to use instead,
# and STEP_BIN a directory with step and step-ca.
set -euo pipefail
cd "$(dirname "$0")/.."
case "${1:-}" in --help | -h) sed -n '2,9s/^# //p' scripts/year.sh; exit ;; esac
# shellcheck source=scripts/lib/stepca.sh
. scripts/lib/stepca.sh
bin=$(mktemp -d)
trap 'rm -rf "$bin"' EXIT

step_programs "$bin"
STEP_BIN=$bin scripts/programs.sh -tags programs,manual -run '^TestYear$' -v -timeout 90m "$@"
