# shellcheck shell=bash
# 500 resources are ready within two minutes, and then cause no write and wake no keyspace.

count=500

# total METRIC prints its sum over the nodes.
total() {
	curl -sSf --cacert metrics/ca.crt --cert metrics/tls.crt --key metrics/tls.key \
		'https://flotilla-[0-2].flotilla-peers.default.svc.cluster.local:7480/metrics' | awk -v name="$1" '$1 == name { sum += $2 } END { print sum }'
}

# writes prints what any write would change: the commands that the nodes have applied, and the API server's count of writing requests.
writes() {
	total flotilla_applied_commands_total
	kubectl get --raw /metrics | grep -E '^apiserver_request_total.*resource="(keyspaces|secrets|services)".*verb="(POST|PUT|PATCH|APPLY|DELETE)"'
}

# asleep SECONDS fails if a replica wakes within that time. One that wakes stays awake for two election timeouts, so no poll misses it.
asleep() {
	local end=$((SECONDS + $1))
	while [ $SECONDS -lt $end ]; do
		says "^$replicas\$" total flotilla_sleeping_groups || return
		sleep 0.5
	done
}

# The nodes compare the replicas of each changed group once, which wakes it. That is turned off, so that any waking is the controller's.
install --set settings.check-interval=0 --set "controller.limits.namespaces.shop.keyspaces=$count,controller.limits.namespaces.shop.storage=4Ti"
healthy_with 1 2 3
namespaces shop
fetch default flotilla-metrics metrics

step "$count resources"
began=$SECONDS
seq $count | jq '{apiVersion: "flotilla.dev/v1alpha1", kind: "Keyspace", metadata: {name: "plane-\(.)"}, spec: {quota: "1Gi"}}' |
	kubectl -n shop create -f - >/dev/null
eventually says "^$count\$" eval 'sleep 2; kubectl -n shop get keyspaces | grep -cw True'
took=$((SECONDS - began))
echo "$count resources were ready after $took s"
says "^$count\$" eval 'kubectl -n shop get secrets -o name | wc -l'
fetch shop "plane-$count-etcd-client" last
says '^$' client last get greeting

step "they cause no write and wake no keyspace, not even when the controller restarts"
replicas=$(kubectl exec flotilla-0 -- flotilla group list | jq -s 'map(select(.id > 0) | .voters[]) | length')
[ "$replicas" -ge $((3 * count)) ]
eventually asleep 10
writes >before
asleep 70
kubectl delete pod -l app.kubernetes.io/component=controller --wait=false
asleep 70
says "^$(kubectl get pod -l app.kubernetes.io/component=controller -o 'jsonpath={.items[0].metadata.name}')" \
	kubectl get lease flotilla-controller -o 'jsonpath={.spec.holderIdentity}'
writes | diff before -
[ $took -le 120 ]
