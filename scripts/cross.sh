#!/usr/bin/env bash
# Compiles every package for each supported system, without optimization or linking.
#   scripts/cross.sh [--types] [OS/ARCH...]
# Without a build cache a target takes over a minute of CPU. --types only checks the types, in seconds.
set -euo pipefail
cd "$(dirname "$0")/.."
types=false
if [ "${1:-}" = --types ]; then
	types=true
	shift
fi
[ $# -gt 0 ] || set -- linux/amd64 linux/arm64 linux/386 darwin/arm64 freebsd/amd64

# On 32-bit systems these functions panic on a field that is not aligned. The types atomic.Int64 and Uint64 align themselves.
if grep -rnE --include='*.go' 'atomic\.[A-Za-z]+(Int|Uint)64\(' .; then
	echo "use atomic.Int64 or atomic.Uint64" >&2
	exit 1
fi

for target; do
	TIMEFORMAT="$target: %0R s, of CPU %0U s user and %0S s system"
	if $types; then
		time GOOS=${target%/*} GOARCH=${target#*/} CGO_ENABLED=0 go list -deps -json=ImportPath,Dir,GoFiles,ImportMap,DepOnly ./... |
			GOGC=800 go -C scripts/tools run ./typecheck "${target#*/}"
	elif [ "$target" = "$(go env GOHOSTOS)/$(go env GOHOSTARCH)" ]; then
		time go build ./... # shares the cache with the tests
	else
		time GOOS=${target%/*} GOARCH=${target#*/} CGO_ENABLED=0 GOGC=800 go build -gcflags='all=-N -l -dwarf=false -c=1' ./...
	fi
done
