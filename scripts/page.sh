#!/usr/bin/env bash
# Checks the status page in Chromium against real nodes on loopback: healthy, degraded and without a quorum; desktop, phone and dark.
#   scripts/page.sh [DIR]
# With DIR it first writes for two minutes to fill the charts, and leaves screenshots there. CHROMIUM names the browser.
set -euo pipefail
flags=(-browser "${CHROMIUM:-chromium}")
if [ $# -gt 0 ]; then
	mkdir -p -- "$1"
	flags+=(-pictures "$(cd -- "$1" && pwd)" -warm-up 2m)
fi
cd "$(dirname "$0")/.."
exec go test -tags e2e ./server -count=1 -timeout 6m -run 'InBrowser$' "${flags[@]}"
