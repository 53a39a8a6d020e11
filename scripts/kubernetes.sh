#!/usr/bin/env bash
# Runs kube-apiserver on keyspaces: two control planes while nodes are killed, a move from etcd and back, a live switch, a rewind, and a write rate.
#   scripts/kubernetes.sh [FLAGS OF GO TEST]
#   scripts/kubernetes.sh census [-busy]   counts what one asks of its etcd; 12 minutes
#   scripts/kubernetes.sh restores [-tenants 20] [-orders 50] [-seed 1]   restores the controller's objects in seeded orders
#   scripts/kubernetes.sh storage [-only REGEXP]   runs Kubernetes' own storage tests on keyspaces; needs no kube-apiserver
# The first run builds kube-apiserver, which takes about ten minutes of CPU. APISERVER_BIN names a binary to use instead.
set -euo pipefail
cd "$(dirname "$0")/../integration"
case "${1:-}" in --help | -h) sed -n '2,7s/^# //p' ../scripts/kubernetes.sh; exit ;; esac
if [ "${1:-}" = storage ]; then
	exec go test -C kubernetes/storage -tags manual -count=1 -v -timeout 1h "${@:2}"
fi
bin=$(mktemp -d)
trap 'rm -rf "$bin"' EXIT

[ -n "${APISERVER_BIN:-}" ] || go build -C kubernetes/apiserver -ldflags=-s -o "$bin/" tool
export APISERVER_BIN=${APISERVER_BIN:-$bin/kube-apiserver}
if [ "${1:-}" = restores ]; then
	go test -C kubernetes/restores -tags manual -count=1 -v -parallel 4 -timeout 1h "${@:2}"
	exit
fi
go build -C etcd -ldflags=-s -o "$bin/" tool
export ETCD_BIN=$bin/server ETCDCTL_BIN=$bin/etcdctl ETCDUTL_BIN=$bin/etcdutl
if [ "${1:-}" = census ]; then
	go run -C etcd ./census "${@:2}"
else
	go test -C kubernetes -tags manual -count=1 -v -parallel 2 -timeout 30m "$@"
fi
