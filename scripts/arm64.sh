#!/usr/bin/env bash
# Tests flotilla for Linux arm64 under qemu: the log, the transport, the store of keyspaces and the formats, and then a cluster in which one
# node is emulated. Emulation does not show arm64's weaker ordering of memory.
#   scripts/arm64.sh [tests | cluster]
# It needs qemu-aarch64-static, from Debian's qemu-user-static, and registers nothing with the kernel. FLOTILLA_BIN names a native build to use.
set -euo pipefail
cd "$(dirname "$0")/.."
usage() { sed -n '2,5s/^# //p' scripts/arm64.sh; }
case "${1:-}" in
"" | tests | cluster) ;;
--help | -h) usage; exit ;;
*) usage >&2; exit 2 ;;
esac
qemu=$(command -v qemu-aarch64-static) || { echo "install qemu-user-static first" >&2; exit 1; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

for_arm64() { GOOS=linux GOARCH=arm64 CGO_ENABLED=0 go "$@"; }

# emulate PROGRAM [ARGUMENT...] runs an arm64 program. Some tests start their own program again, which the kernel could not execute. So the
# program gets a script as its own name, and that script emulates it too.
cat >"$work/emulate" <<EOF
#!/bin/sh
program=\$1
shift
printf '#!/bin/sh\nexec "%s" -0 "\$0" "%s" "\$@"\n' "$qemu" "\$program" >"\$program.emulated"
chmod +x "\$program.emulated"
exec "\$program.emulated" "\$@"
EOF
chmod +x "$work/emulate"

if [ "${1:-tests}" = tests ]; then
	for_arm64 test -exec "$work/emulate" -tags integration -short ./raft/logstore/... ./raft/wire ./quictransport/... ./mvcc/...
	# These are the tests of the other formats: their golden bytes, and the files that released versions have written.
	for_arm64 test -exec "$work/emulate" -tags integration -run 'Golden|Format[0-9]|Release|Version[0-9]' \
		./catalog/... ./client/protocol ./kv ./snapshotstream/... ./server/backup/...
fi

if [ "${1:-cluster}" = cluster ]; then
	for_arm64 build -ldflags=-s -o "$work/flotilla" ./cmd/flotilla
	"$work/emulate" "$work/flotilla" --version
	go test -count=1 -v -tags e2e,manual ./integration -run '^TestNodeOfAnotherArchitecture$' -foreign "$work/flotilla.emulated"
fi
