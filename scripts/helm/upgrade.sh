# shellcheck shell=bash
# A release of version 0.10 is upgraded, rolled back, upgraded again and finalized, while a tenant writes.

credentials() { kubectl get secret flotilla-ca flotilla-keyspace-team-a -o 'jsonpath={.items[*].data}'; }

step "the chart and the image of version 0.10"
helm install flotilla /var/previous/deploy/helm/flotilla --set 'image=flotilla:previous,keyspaces={team-a}' --wait >/dev/null
manual tenant
credentials >before
: >failed
touch writing
write &

step "an upgrade keeps keyspaces and Secrets"
helm upgrade flotilla deploy/helm/flotilla --reuse-values --set image=flotilla:latest --wait --timeout 10m >/dev/null
healthy_with 1 2 3
credentials | cmp before -
namespaces shop
keyspace shop prod
ready shop prod
fetch shop prod-etcd-client prod
client prod put greeting shop

step "after a rollback, the resource's Secret still works"
helm rollback flotilla 1 --wait --timeout 10m
eventually says '^shop$' client prod get greeting

step "upgraded again and finalized, the resource has its retention"
upgrade --set image=flotilla:latest,upgradeLevel=11 --timeout 10m >/dev/null
healthy_with 1 2 3
eventually says 'compaction.*1h' admin keyspace show "$(field shop prod .status.keyspace)"
says '^shop$' client prod get greeting
rm writing
wait
nothing_lost
echo "$(wc -l <acknowledged) puts were acknowledged and are there; $(wc -l <failed) failed"

step "a resource adopts a keyspace of the value keyspaces, if the operator allows it"
manual adopt >/dev/null
ready shop team-a
fetch shop team-a-etcd-client adopted
says '^hello$' client adopted get greeting
says '^hello$' tenant get greeting
