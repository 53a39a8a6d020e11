apiVersion: v2
name: flotilla
description: Many etcd-compatible keyspaces on one cluster, each a Raft group of its own
version: 0.11.0
appVersion: "0.11"
kubeVersion: ">=1.30.0-0"
