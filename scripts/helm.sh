#!/usr/bin/env bash
# Tries the Helm chart and its controller on real pods, with the commands of docs/kubernetes.md and docs/reference/helm.md.
#   scripts/helm.sh [PART...]   runs those parts, or all; each is a file in scripts/helm, and begins with an empty Kubernetes
# With KEEP set, the cluster stays. The next run then uses it again, with the images and the checkout that it was started with.
# integration/kubernetes/cluster/cluster.sh makes the cluster, and says what that needs. The parts also need curl, jq and the git history.
set -Eeuo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
cluster=$root/integration/kubernetes/cluster/cluster.sh
parts=(values habits resources movein crashes many releases upgrade nodes disasters issuer)
previous=d4ebc0350 # version 0.10, the last release

usage() {
	sed -n '2,5s/^# //p' "$0"
	for part in "${parts[@]}"; do printf '  %-10s %s\n' "$part" "$(sed -n '2s/^# //p' "$root/scripts/helm/$part.sh")"; done
}

# image_next is this tree under a higher version, with a controller that can be killed after a chosen step.
image_next() {
	CGO_ENABLED=0 go -C "$root/deploy/controller" build -trimpath -ldflags=-s -tags crashpoints -o "$work/controller"
	BINARY='' CONTROLLER=$work/controller VERSION=9.9 "$cluster" image flotilla:next
}

# unpack NAME COMMIT builds the program of that commit into $work/flotilla. Its chart goes to /var/NAME.
unpack() {
	git -C "$root" archive --prefix "$1/" "$2" | tar -C "$work" -x
	tar -C "$work" -c "$1/deploy" | "$cluster" run tar -C /var -x
	CGO_ENABLED=0 go -C "$work/$1" build -trimpath -ldflags=-s -o "$work/flotilla" ./cmd/flotilla
}

image_previous() {
	unpack previous $previous
	CGO_ENABLED=0 go -C "$work/previous/deploy/controller" build -trimpath -ldflags=-s -o "$work/controller"
	BINARY=$work/flotilla CONTROLLER=$work/controller "$cluster" image flotilla:previous
}

need_image() { "$cluster" has "flotilla:$1" || "image_$1"; }

# inside PART runs beside the control plane.
# shellcheck source=/dev/null
inside() {
	trap 'echo "FAILED at ${BASH_SOURCE[0]##*/}:$LINENO, called from ${BASH_LINENO[*]}: $BASH_COMMAND" >&2' ERR
	trap 'jobs -pr | xargs --no-run-if-empty kill' EXIT
	cd "$(mktemp -d "$PWD/$1.XXX")"
	ln -s "$root/deploy" deploy
	. "$root/scripts/helm/common.sh"
	clean
	. "$root/scripts/helm/$1.sh"
	step "ok: $1"
}

if [ "${1:-}" = --inside ]; then
	inside "$2"
	exit
fi
[ $# -gt 0 ] || set -- "${parts[@]}"
for part; do [[ " ${parts[*]} " == *" $part "* ]] || { usage >&2; exit 2; }; done
work=$(mktemp -d)
trap 'rm -rf "$work"; [ -n "${KEEP:-}" ] || "$cluster" down' EXIT
"$cluster" has flotilla:latest || "$cluster" up
# A run is long and the parts are independent, so one that fails does not keep the others from showing their faults.
failed=()
for part; do
	case $part in
	nodes | crashes) need_image next ;;
	upgrade) need_image previous ;;
	esac
	"$cluster" run bash /repository/scripts/helm.sh --inside "$part" </dev/null || failed+=("$part")
done
[ ${#failed[@]} = 0 ] || { echo "FAILED parts: ${failed[*]}" >&2; exit 1; }
