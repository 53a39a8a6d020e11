# shellcheck shell=bash
# Several releases in one Kubernetes, and an installer without cluster-wide rights.

# serves NAMESPACE NAME RELEASE succeeds if the release in the namespace RELEASE has given that resource a working Secret.
serves() {
	ready "$1" "$2"
	fetch "$1" "$2-etcd-client" "$2"
	says "^https://flotilla.$3.svc" cat "$2/endpoint"
	eventually client "$2" put greeting hello
}

step "two releases of one name share the definition, and the first is the default"
namespaces second limited shop
install --set replicas=1,controller.selfService=true
install --namespace second --set replicas=1
keyspace shop plain
keyspace shop named 'cluster: second/flotilla'
serves shop plain default
serves shop named second
kubectl -n shop create rolebinding developer --clusterrole edit --user developer
for verb in list create; do says '^yes$' kubectl -n shop auth can-i $verb keyspaces --as developer; done
says '^no$' kubectl -n shop auth can-i patch keyspaces --subresource status --as developer

step "the second goes on without the first, and takes over the definition but no resource"
helm uninstall flotilla --wait
says '^$' field shop plain .metadata.finalizers
says flotilla field shop named .metadata.finalizers
HELM_NAMESPACE=second manual take-over >/dev/null
says '^second$' kubectl get crd keyspaces.flotilla.dev -o 'jsonpath={.metadata.annotations.meta\.helm\.sh/release-namespace}'
keyspace shop later
serves shop later second
fetch shop plain-etcd-client after
diff -r plain after

step "without the controller, the finalizers are removed by hand"
upgrade --namespace second --set controller.enabled=false >/dev/null
kubectl -n second create job renew-now --from cronjob/flotilla-renew
kubectl -n second wait job/renew-now --for condition=Complete --timeout 2m
manual finalizers
kubectl -n shop delete keyspaces --all --timeout 1m
helm -n second uninstall flotilla
kubectl delete crd keyspaces.flotilla.dev

step "an installer with rights in two namespaces"
for namespace in limited shop; do kubectl -n $namespace create rolebinding installer --clusterrole cluster-admin --user installer; done
manual definition
export HELM_KUBEASUSER=installer HELM_NAMESPACE=limited
says forbidden install
manual namespaced >/dev/null
keyspace shop own
serves shop own limited
says '^no$' kubectl -n second auth can-i get secrets --as system:serviceaccount:limited:flotilla-controller
helm uninstall flotilla
kubectl -n shop delete keyspace own --timeout 1m
