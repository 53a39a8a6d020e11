#!/usr/bin/env bash
# A Kubernetes cluster in containers, with real kubelets: five nodes in three zones, on a network without a way out.
#   cluster.sh up              starts it, with this repository's image as flotilla:latest
#   cluster.sh run COMMAND...  runs a command beside it, with kubectl, helm, flotilla, s3server and etcdctl, in a directory that has deploy/
#   cluster.sh image NAME      builds the image again, and gives it to the nodes under that name
#   cluster.sh has NAME        succeeds if it runs, and the nodes have that image
#   cluster.sh down            removes it, with its volumes
# Needs root, docker, jq and openssl, and Debian's containerd, containernetworking-plugins, dnsmasq-base, iproute2, nftables and etcd-client.
# The first run builds Kubernetes and Helm into KUBERNETES_BIN (/var/cache/flotilla-kubernetes), which takes a quarter of an hour of CPU.
# BINARY, CONTROLLER and VERSION are passed to package.sh.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../../.." && pwd)
bin=${KUBERNETES_BIN:-/var/cache/flotilla-kubernetes} name=flotilla-kubernetes nodes=(1 2 3 4 5)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

run() {
	local terminal=()
	if [ -t 0 ] && [ -t 1 ]; then terminal=(--tty); fi
	docker exec --interactive "${terminal[@]}" --workdir /var/home "$name-0" "$@"
}

# within SECONDS COMMAND... repeats the command until it succeeds.
within() {
	local deadline=$((SECONDS + $1))
	until "${@:2}" >"$work/try" 2>&1 </dev/null; do
		[ $SECONDS -lt $deadline ] || { cat "$work/try" >&2; return 1; }
		sleep 2
	done
}

# load IMAGE NAME copies an image of Docker's to each node, where it is called NAME.
load() {
	local full # containerd puts a prefix before a short name
	docker save --output "$work/image.tar" "$1"
	for n in "${nodes[@]}"; do
		within 60 docker exec "$name-$n" ctr version
		docker exec --interactive "$name-$n" ctr --namespace k8s.io images import - <"$work/image.tar"
		full=$(docker exec "$name-$n" ctr --namespace k8s.io images list --quiet | grep "/$1\$")
		docker exec "$name-$n" ctr --namespace k8s.io images tag --force "$full" "${full%/*}/$2"
	done
	docker rmi "$1"
} >/dev/null

package() { OUT=$work IMAGE=$name:image "$root/scripts/package.sh" image >/dev/null; }

# base makes an image with nothing in it but links into /usr, where the containers get this machine's programs.
base() {
	mkdir -p "$work"/base/{usr,etc,tmp,root}
	for dir in bin sbin lib lib64; do ln -s "usr/$dir" "$work/base/$dir"; done
	cp /etc/{passwd,group,protocols} "$work/base/etc"
	tar -C "$work/base" -c . | docker import - "$name:base"
} >/dev/null

# pause makes the image that holds a pod's namespaces.
pause() {
	mkdir "$work/pause"
	printf 'package main\nimport "time"\nfunc main() { time.Sleep(1 << 62) }\n' >"$work/pause/pause.go"
	CGO_ENABLED=0 go build -C "$work/pause" -trimpath -ldflags=-s pause.go
	tar -C "$work/pause" -c pause | docker import --change 'ENTRYPOINT ["/pause"]' - "$name:pause" >/dev/null
	load "$name:pause" pause:latest
}

# create N makes the container of node N, or of the control plane for 0. It has the capabilities that a kubelet needs, but is not
# privileged. /proc/sys and /sys stay read-only, so a program that tries to change a setting of this machine fails.
create() {
	docker create --name "$name-$1" --label "$name" --hostname "node$1" --network "$name" --ip "198.18.0.$((10 + $1))" --dns 198.18.0.10 \
		--cap-add SYS_ADMIN --cap-add NET_ADMIN --cap-add SYS_PTRACE --cap-add SYSLOG \
		--security-opt seccomp=unconfined --security-opt apparmor=unconfined --cgroupns private --device /dev/kmsg:/dev/kmsg:r \
		--sysctl net.ipv4.ip_forward=1 --tmpfs /run:exec --volume /var --volume /usr:/usr:ro --volume /etc/alternatives:/etc/alternatives:ro \
		--volume "$bin:/kubernetes:ro" --volume "$root:/repository:ro" \
		--env PATH=/kubernetes:/cluster:/usr/sbin:/usr/bin --env KUBECONFIG=/cluster/kubeconfig \
		"$name:base" bash /repository/integration/kubernetes/cluster/boot.sh "$1" "${#nodes[@]}" >/dev/null
	docker cp "$work/cluster" "$name-$1:/"
}

# build stamps the version, which the chart asks for. Without inlining it takes less time.
build() {
	local version
	version=$(go list -C "$here" -m -f '{{.Version}}' k8s.io/kubernetes)
	CGO_ENABLED=0 go build -C "$here" -gcflags='all=-l -dwarf=false' -ldflags="-s -X k8s.io/component-base/version.gitVersion=$version" -o "$bin/" tool
}

up() {
	[ -x "$bin/kubelet" ] || build
	docker network create --internal --subnet 198.18.0.0/16 "$name" >/dev/null
	base
	package
	# One certificate is the authority, every server's and every client's.
	mkdir "$work/cluster"
	openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj /O=system:masters/CN=admin -addext subjectAltName=IP:198.18.0.10,IP:198.19.0.1 \
		-keyout "$work/cluster/key" -out "$work/cluster/crt" 2>/dev/null
	docker create --name "$name-image" --label "$name" "$name:image" >/dev/null
	docker cp "$name-image:/flotilla" "$work/cluster"
	docker rm --volumes "$name-image" >/dev/null
	CGO_ENABLED=0 go build -C "$root" -trimpath -ldflags=-s -o "$work/cluster/" ./integration/s3server
	for n in 0 "${nodes[@]}"; do
		create "$n"
		docker start "$name-$n" >/dev/null
	done
	pause
	load "$name:image" flotilla:latest
	for n in "${nodes[@]}"; do within 300 run kubectl wait --for condition=Ready "node/node$n"; done
	within 120 run kubectl get serviceaccount default
	run kubectl label namespace default pod-security.kubernetes.io/enforce=restricted >/dev/null </dev/null
	run kubectl get nodes --label-columns topology.kubernetes.io/zone </dev/null
}

down() {
	docker ps --all --quiet --filter "label=$name" | xargs --no-run-if-empty docker rm --force --volumes
	docker network ls --quiet --filter "name=^$name\$" | xargs --no-run-if-empty docker network rm
	docker images --format '{{.Repository}}:{{.Tag}}' "$name" | xargs --no-run-if-empty docker rmi
} >/dev/null

case ${1:-} in
up | down) "$1" ;;
run) run "${@:2}" ;;
image) package && load "$name:image" "${2:?name the image, like flotilla:next}" ;;
has) docker exec "$name-${nodes[-1]}" ctr --namespace k8s.io images list --quiet 2>/dev/null | grep "/${2:?name the image}\$" >/dev/null ;;
*) sed -n '2,10s/^# //p' "$0" >&2 && exit 2 ;;
esac
