# shellcheck shell=bash
# A release under a ResourceQuota: what Helm reports as a success works, and the uninstall leaves nothing.

opens() { fetch bounded flotilla-keyspace-team-a team-a && at=flotilla.bounded.svc tenant put greeting hello; }
tenant_chart() { helm -n shop upgrade --install tenant ./tenant --wait "$@"; }

step "an installation under a ResourceQuota"
namespaces bounded shop gone
work_in bounded
kubectl create quota all --hard requests.cpu=4,limits.cpu=16,requests.memory=16Gi,limits.memory=16Gi
eventually says 16Gi kubectl get quota all -o 'jsonpath={.status.hard}'
manual quota >/dev/null
upgrade --set 'keyspaces={team-a},controller.watchNamespaces={shop,gone}' >/dev/null
eventually opens

step "a tenant's chart is installed only when its resource is ready"
mkdir -p tenant/templates
printf 'apiVersion: v2\nname: tenant\nversion: 1.0.0\n' >tenant/Chart.yaml
cat >tenant/templates/keyspace.yaml <<-'END'
	apiVersion: flotilla.dev/v1alpha1
	kind: Keyspace
	metadata: {name: prod}
	spec: {quota: "{{ .Values.quota }}", shards: [{name: events}]}
END
says 'not ready' tenant_chart --set quota=4Gi --timeout 10s
tenant_chart --set quota=1Gi >/dev/null
kubectl -n shop get secret prod-etcd-client
says '^$' unprotected

step "a lost keyspace is not made anew, and a revoked certificate is not handed out"
admin keyspace delete team-a --revoke --yes
says 'flotilla keyspace restore team-a' upgrade
admin keyspace reuse team-a --keep-certificates
admin keyspace create team-a
upgrade >/dev/null
eventually opens

step "without one of its namespaces, the controller serves the others and is not ready"
kubectl delete namespace gone --timeout 2m
kubectl delete pod -l app.kubernetes.io/component=controller
kubectl -n shop delete secret prod-etcd-client
eventually kubectl -n shop get secret prod-etcd-client
says '^false$' kubectl get pod -l app.kubernetes.io/component=controller -o 'jsonpath={.items[0].status.containerStatuses[0].ready}'
upgrade --set 'controller.watchNamespaces={shop}' >/dev/null

step "the uninstall leaves nothing"
uninstalled
