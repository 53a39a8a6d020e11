#!/usr/bin/env bash
# Takes the Helm chart through its life on real pods, with the commands of docs/reference/helm.md, while a tenant writes.
#   scripts/helm.sh   takes about ten minutes, and removes its cluster unless KEEP is set
# integration/kubernetes/cluster/cluster.sh makes the cluster, and says what that needs.
set -Eeuo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
cluster=$root/integration/kubernetes/cluster/cluster.sh

case ${1:-} in
"")
	[ -n "${KEEP:-}" ] || trap '"$cluster" down' EXIT
	"$cluster" up
	BINARY='' VERSION=9.9 "$cluster" image flotilla:next
	"$cluster" run bash /repository/scripts/helm.sh inside </dev/null
	exit
	;;
inside) ;;
*) sed -n '2,4s/^# //p' "$0" >&2 && exit 2 ;;
esac

# The rest runs beside the control plane.
trap 'echo "FAILED at line $LINENO, called from ${BASH_LINENO[*]}: $BASH_COMMAND" >&2' ERR
trap 'rm -f writing; wait' EXIT

# shellcheck source=scripts/backuptrial.sh
. "$root/scripts/backuptrial.sh"

step() { printf '\n=== %s (%ss)\n' "$1" "$SECONDS"; }

# manual NAME runs the block of the manual that is marked with NAME.
manual() {
	local block
	block=$(sed -n "/^\`\`\`sh $1\$/,/^\`\`\`/{/^\`\`\`/!p}" "$root/docs/reference/helm.md")
	[ -n "$block" ]
	bash -e -c "$block"
}

# says PATTERN COMMAND... succeeds if the command prints a match, whatever its exit code.
says() {
	local output
	output=$("${@:2}" 2>&1 || true)
	grep -qE -- "$1" <<<"$output" || { echo "want $1, got: $output" >&2; return 1; }
}

eventually() {
	local deadline=$((SECONDS + 180))
	until "$@" >try 2>&1; do
		[ $SECONDS -lt $deadline ] || { cat try >&2; return 1; }
		sleep 2
	done
}

admin() { kubectl exec flotilla-0 -- flotilla "$@" -o table; }
upgrade() { helm upgrade flotilla deploy/helm/flotilla --reset-then-reuse-values --wait "$@"; }
tenant() { etcdctl --endpoints "https://${at:-flotilla.default.svc}:2379" --cacert team-a/ca.crt --cert team-a/tls.crt --key team-a/tls.key "$@"; }
members() { admin member list | awk '$3 == "up" { print $1 }' | xargs; }
pods() { kubectl get pods -l app.kubernetes.io/component=node -o "jsonpath={.items[*]$1}"; }
processes() { pods '.status.containerStatuses[0].containerID'; }
uid() { kubectl get pod "$1" -o 'jsonpath={.metadata.uid}'; }
replaced() { local now && now=$(uid "$1") && [ "$now" != "$2" ]; }
shown() { openssl s_client -connect "flotilla-$1.flotilla-peers.default.svc.cluster.local:2379" </dev/null 2>/dev/null | openssl x509 -noout -serial; }
issued() { kubectl get secret "flotilla-node-$1" -o 'go-template={{index .data "tls.crt" | base64decode}}' | openssl x509 -noout -serial; }

# whole ID... waits until the cluster is healthy with exactly these nodes.
whole() {
	eventually says "^$*\$" members
	eventually says "^healthy: $# of $# nodes up" admin status
	eventually admin health --whole --http 127.0.0.1:7480 --http-tls
}

# write puts keys through the service while the file "writing" is there, and notes which were acknowledged.
write() {
	for ((n = 0; ; n++)); do
		[ -e writing ] || return 0
		if tenant put "load/$n" x >/dev/null 2>>refused.log; then echo "load/$n" >>acknowledged; else echo "load/$n" >>failed; fi
		sleep 0.5
	done
}

nothing_lost() {
	tenant get load/ --prefix --keys-only | sort >present
	[ -s acknowledged ]
	says '^$' comm -23 <(sort acknowledged) present
}

# accept GROUP KIND lets the API server store objects of that kind. Nothing acts on them, or checks their fields.
accept() {
	kubectl apply --filename - <<-END
		{"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "${2,,}s.$1"},
		"spec": {"group": "$1", "scope": "Namespaced", "names": {"kind": "$2", "plural": "${2,,}s"}, "versions": [{"name": "v1",
		"served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}]}}
	END
	eventually kubectl get "${2,,}s.$1"
}

# sign stands in for cert-manager while the file "writing" is there. It has openssl sign what each new Certificate asks for.
sign() {
	local secret usages names
	local asked='{{range .items}}{{with .spec}}{{.secretName}}|{{range .usages}}{{.}},{{end}}|URI:{{index .uris 0}}
		{{- range .dnsNames}},DNS:{{.}}{{end}}{{range .ipAddresses}},IP:{{.}}{{end}}{{"\n"}}{{end}}{{end}}'
	local key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
	openssl req -x509 "${key[@]}" -subj /CN=issuer -days 365 -keyout issuer.key -out ca.crt
	while [ -e writing ] && sleep 2; do
		kubectl get certificates -o "go-template=$asked" | while IFS='|' read -r secret usages names; do
			[ ! -e "$secret.crt" ] || continue
			usages=${usages#digital signature,} && usages=${usages// auth/Auth}
			openssl req -x509 "${key[@]}" -subj /OU=flotilla -days 90 -CA ca.crt -CAkey issuer.key -keyout tls.key -out "$secret.crt" \
				-addext basicConstraints=CA:FALSE -addext "extendedKeyUsage=${usages%,}" -addext "subjectAltName=$names"
			kubectl create secret generic "$secret" --from-file ca.crt --from-file tls.key --from-file "tls.crt=$secret.crt"
		done
	done
} >sign.log 2>&1

step "bad values are refused"
says 'replicas.: minimum' helm template flotilla deploy/helm/flotilla --set replicas=0
says "'replica' not allowed" helm template flotilla deploy/helm/flotilla --set replica=5
says 'keyspaces/0' helm template flotilla deploy/helm/flotilla --set 'keyspaces={Team_A}'
says 'the chart sets this flag itself' helm template flotilla deploy/helm/flotilla --set settings.bootstrap=true
says 'one missed weekly renewal' helm template flotilla deploy/helm/flotilla --set certificates.validityDays=7
says 'sets FLOTILLA_NODE_ID itself' helm template flotilla deploy/helm/flotilla --set 'extraEnv[0].name=FLOTILLA_NODE_ID'
says 'set serviceAccount.create' helm template flotilla deploy/helm/flotilla --set serviceAccount.annotations.role=backup

step "install, and a tenant's put"
manual install
whole 1 2 3
says '^a b c$' eval "admin member list | awk 'NR > 1 { print \$NF }' | sort | xargs"
says 'limit=2GiB' kubectl logs flotilla-0
says '^no$' kubectl auth can-i get secret/another --as system:serviceaccount:default:flotilla-jobs
manual tenant
says '^hello$' tenant get greeting
says 'would be a new, empty cluster' upgrade --set name=other
says 'were not set up as cluster' upgrade --set clusterDomain=other.example
upgrade --set clusterDomain=cluster.local >/dev/null
: >failed
touch writing
write &

step "five nodes, without a restart of the first three"
before=$(processes)
manual grow
whole 1 2 3 4 5
says "^$before " processes
eventually says '^5 .* 1 2 3 4 5 +- +-' admin group list
says 'too few for the 5 voters' upgrade --set replicas=3
whole 1 2 3 4 5

step "three nodes; five again, on new volumes and on left ones"
manual shrink
whole 1 2 3
says '^5 .* removed ' admin member list
upgrade --set replicas=5 >/dev/null
whole 1 2 3 104 105
helm rollback flotilla --wait
whole 1 2 3
upgrade --set replicas=4 >/dev/null
whole 1 2 3 204
upgrade --set replicas=3 >/dev/null
whole 1 2 3
says "^$before\$" processes

step "a deleted pod"
manual pod
whole 1 2 3

step "a lost volume"
volume=$(kubectl get pvc data-flotilla-1 -o 'jsonpath={.spec.volumeName}')
manual volume
[ "$(kubectl get pvc data-flotilla-1 -o 'jsonpath={.spec.volumeName}')" != "$volume" ]
whole 1 2 3
at=flotilla-1.flotilla-peers.default.svc.cluster.local says '^hello$' tenant get greeting --consistency s

step "renewed certificates, without a restart"
before=$(processes) old=$(shown 0)
manual renew
[ "$(issued 0)" != "$old" ]
for pod in 0 1 2; do eventually says "^$(issued $pod)\$" shown $pod; done
says "^$before\$" processes
whole 1 2 3

step "an upgrade"
manual upgrade
whole 1 2 3
says '^3$' eval "admin member list | grep -c ' up .* v9.9 '"
says 'imported' eval 'kubectl exec -i flotilla-0 -- flotilla keyspace import copy - -o table <team-a.db'
rm writing
wait
nothing_lost
echo "$(wc -l <acknowledged) puts were acknowledged and are there; $(wc -l <failed) failed"

step "a backup over TLS, and a restore in a pod"
s3_certificates IP:198.18.0.10
s3server 198.18.0.10:9000 s3/tls.crt s3/tls.key >s3/log 2>&1 &
disown # it ends with the cluster, and no wait is for it
printf '%s=trial\n' AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY >s3/key
S3_ENDPOINT=https://198.18.0.10:9000 manual backup
says '^flotilla-node flotilla-node flotilla-node$' pods .spec.serviceAccountName
rewinds from-s3 kubectl exec flotilla-0 -- flotilla
whole 1 2 3

step "the budget lets one pod be evicted, and no second"
evict() { kubectl create --raw "/api/v1/namespaces/default/pods/$1/eviction" -f - <<<"{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$1\"}}"; }
evicted=$(uid flotilla-2)
eventually evict flotilla-2
says 'disruption budget' evict flotilla-1
eventually replaced flotilla-2 "$evicted" # its node runs on during the preStop hook, so the cluster looks whole at first
kubectl rollout status statefulset/flotilla
whole 1 2 3

step "an installation goes on from the volumes of the one before"
helm uninstall flotilla --wait
eventually says '^$' pods .metadata.name # pods that stop together must not wait for each other
manual install >/dev/null
whole 1 2 3
eventually nothing_lost

step "pods whose volumes are all empty found no second cluster"
kubectl delete pvc -l app.kubernetes.io/instance=flotilla --wait=false
kubectl delete pod -l app.kubernetes.io/component=node
for pod in 0 1 2; do eventually says 'not taken in yet' kubectl logs "flotilla-$pod"; done
says 'timed out' kubectl wait pod/flotilla-0 --for condition=Ready --timeout 20s

step "uninstall"
manual uninstall
eventually says '^No resources' kubectl get all,pvc,secret,configmap,role,rolebinding,serviceaccount,pdb -l app.kubernetes.io/instance=flotilla

step "certificates from another issuer, settings, and the objects for monitoring"
says 'has no Certificates of cert-manager' helm install flotilla deploy/helm/flotilla --set certificates.issuerRef.name=ours
helm uninstall flotilla
accept cert-manager.io Certificate
accept monitoring.coreos.com PodMonitor
accept monitoring.coreos.com PrometheusRule
touch writing
sign &
helm install flotilla deploy/helm/flotilla --wait --set certificates.issuerRef.name=ours,'keyspaces={team-a,team-b}' \
	--set monitoring.podMonitor=true,monitoring.rules=true,monitoring.dashboard=true,settings.etcd-max-calls=1000000,settings.groups=2 >/dev/null
whole 1 2 3
says '5 of 5 groups' admin status
rm -r team-a
manual tenant
says FlotillaNoLeader kubectl get prometheusrule flotilla -o 'jsonpath={.spec.groups[0].rules[*].alert}'
kubectl get configmap flotilla-dashboard -o 'jsonpath={.data.flotilla\.json}' | cmp - deploy/grafana/dashboard.json
step "ok"
