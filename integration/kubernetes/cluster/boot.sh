#!/usr/bin/env bash
# The first process of each container of cluster.sh: boot.sh N NODES. Number 0 is the control plane. Logs are in /var/log.
# Node N has the address 198.18.0.(10+N), and its pods 198.18.N.0/24. Services have 198.19.0.0/24.
set -euo pipefail
self=$1 count=$2 crt=/cluster/crt key=/cluster/key
zones=(- a b c a b)

start() { "$@" >>"/var/log/$1.log" 2>&1 & }

network() {
	for n in $(seq "$count"); do
		[ "$n" = "$self" ] || ip route add "198.18.$n.0/24" via "198.18.0.$((10 + n))"
	done
	ip route add 198.19.0.0/24 dev eth0
	printf 'nameserver 198.18.0.10\nsearch default.svc.cluster.local svc.cluster.local cluster.local\n' >/etc/resolv.conf
	# The zeros keep kube-proxy from tuning the kernel's connection tracking.
	start kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode nftables --cluster-cidr 198.18.0.0/16 --oom-score-adj 0 \
		--conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
}

# names stands in for CoreDNS. Whenever services or endpoints change, it writes the names of services and of their ready pods for dnsmasq.
# A service of the type ExternalName gets the address of the service that it names.
# shellcheck disable=SC2016 # the variables are jq's
names() {
	local hosts='def host($name): "\($name).\(.metadata.namespace).svc.cluster.local";
		(.items | map(select(.kind == "Service" and .spec.clusterIP != "None") | {(host(.metadata.name)): .spec}) | add) as $services
		| ($services | to_entries[] | "\(.value.clusterIP // $services[.value.externalName | rtrimstr(".")].clusterIP // empty) \(.key)"),
		(.items[] | host(.metadata.labels["kubernetes.io/service-name"]) as $service
			| .endpoints[]? | select(.hostname and .conditions.ready) | "\(.addresses[0]) \(.hostname).\($service)")'
	dnsmasq --keep-in-foreground --user=root --conf-file=/dev/null --pid-file --no-resolv --no-hosts --local=/#/ --addn-hosts=/run/hosts &
	local dnsmasq=$!
	for kind in services endpointslices; do
		while sleep 1; do kubectl get $kind --all-namespaces --watch --output name || true; done &
	done | while read -r; do
		while read -r -t 0.1; do :; done # one update serves a burst of changes
		kubectl get services,endpointslices --all-namespaces --output json | jq -r "$hosts" >/run/hosts.new && mv /run/hosts.new /run/hosts
		kill -HUP $dnsmasq
	done
}

# volumes stands in for a provisioner, with thirty local volumes on each node. None is used twice.
volumes() {
	echo '{"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "kubernetes.io/no-provisioner", "metadata": {"name": "local",
		"annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}, "volumeBindingMode": "WaitForFirstConsumer"}'
	for n in $(seq "$count"); do
		for v in {0..29}; do
			cat <<-END
				{"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "node$n-$v"}, "spec": {"storageClassName": "local",
				"capacity": {"storage": "1Ti"}, "accessModes": ["ReadWriteOnce"], "local": {"path": "/var/volumes/$v"}, "nodeAffinity": {"required":
				{"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["node$n"]}]}]}}}}
			END
		done
	done
}

# control_plane keeps the objects of Kubernetes in a keyspace.
control_plane() {
	mkdir -p /var/home /var/store
	ln -s /repository/deploy /var/home/deploy
	cd /var/store
	start flotilla dev --nodes 1 --groups 1 --data data --base-port 17400 --etcd-port 12379
	start kube-apiserver --etcd-servers http://127.0.0.1:12379 --advertise-address 198.18.0.10 --service-cluster-ip-range 198.19.0.0/24 \
		--tls-cert-file $crt --tls-private-key-file $key --client-ca-file $crt --authorization-mode RBAC \
		--kubelet-client-certificate $crt --kubelet-client-key $key --kubelet-preferred-address-types InternalIP \
		--service-account-issuer https://kubernetes.default.svc --service-account-key-file $crt --service-account-signing-key-file $key
	until kubectl get --raw /readyz >/dev/null 2>&1; do sleep 1; done
	start kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 --root-ca-file $crt
	start kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
	start names
	volumes | kubectl create --filename -
}

# The kubelet insists on these settings of the kernel, which are the whole machine's. It is shown files that have its values.
tunables() {
	for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
		kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
		file=$(mktemp --tmpdir=/run)
		echo "${setting#*=}" >"$file"
		mount --bind "$file" "/proc/sys/${setting%=*}"
	done
}

node() {
	tunables
	# The settings of the network and the cgroups that the container sees are its own, so they may be written.
	mount --bind /proc/sys/net /proc/sys/net
	for own in /proc/sys/net $(findmnt --list --noheadings --types cgroup,cgroup2 --output TARGET); do mount -o remount,bind,rw "$own"; done
	mount --make-rshared /
	mkdir -p /var/volumes/{0..29} /etc/cni/net.d
	cat >/etc/cni/net.d/pods.conflist <<-END
		{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam":
		{"type": "host-local", "subnet": "198.18.$self.0/24", "routes": [{"dst": "198.18.0.0/15"}]}}]}
	END
	cat >/cluster/containerd.toml <<-END
		version = 2
		[plugins."io.containerd.grpc.v1.cri"]
		sandbox_image = "pause:latest"
		restrict_oom_score_adj = true
		disable_apparmor = true
		cni.bin_dir = "/usr/lib/cni"
	END
	cat >/cluster/kubelet.yaml <<-END
		---
		{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, protectKernelDefaults: true, failCgroupV1: false,
		failSwapOn: false, oomScoreAdj: 0, makeIPTablesUtilChains: false, syncFrequency: 20s, imageGCHighThresholdPercent: 100,
		evictionHard: {memory.available: 100Mi}, clusterDNS: [198.18.0.10], clusterDomain: cluster.local, resolvConf: "",
		authentication: {x509: {clientCAFile: $crt}}}
	END
	start containerd --config /cluster/containerd.toml
	until ctr version >/dev/null 2>&1; do sleep 1; done
	start kubelet --config /cluster/kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip "198.18.0.$((10 + self))" \
		--node-labels "topology.kubernetes.io/zone=${zones[self]}"
}

mkdir -p /var/log
ln -s /run /var/run
cat >"$KUBECONFIG" <<-END
	---
	{apiVersion: v1, kind: Config, current-context: it, contexts: [{name: it, context: {cluster: it, user: it}}],
	clusters: [{name: it, cluster: {server: "https://198.18.0.10:6443", certificate-authority: $crt}}],
	users: [{name: it, user: {client-certificate: $crt, client-key: $key}}]}
END
chmod 600 "$KUBECONFIG"
if [ "$self" = 0 ]; then control_plane; else node; fi
until kubectl get "node/node$((self > 0 ? self : 1))" >/dev/null 2>&1; do sleep 3; done
network
wait
