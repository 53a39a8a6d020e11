# shellcheck shell=bash
# A release whose certificates come from cert-manager, with further settings and the objects for monitoring.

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

step "certificates from another issuer, settings, and the objects for monitoring"
says 'does not have cert-manager.s Certificate resource' helm install flotilla deploy/helm/flotilla --set certificates.issuerRef.name=ours
helm uninstall flotilla
accept cert-manager.io Certificate
accept monitoring.coreos.com PodMonitor
accept monitoring.coreos.com PrometheusRule
touch writing
sign &
helm install flotilla deploy/helm/flotilla --wait --set certificates.issuerRef.name=ours,'keyspaces={team-a,team-b}' \
	--set monitoring.podMonitor=true,monitoring.rules=true,monitoring.dashboard=true,settings.etcd-max-calls=1000000,settings.groups=2 >/dev/null
healthy_with 1 2 3
says '5 of 5 groups' admin status
manual tenant
says FlotillaNoLeader kubectl get prometheusrule flotilla -o 'jsonpath={.spec.groups[0].rules[*].alert}'
kubectl get configmap flotilla-dashboard -o 'jsonpath={.data.flotilla\.json}' | cmp - deploy/grafana/dashboard.json

step "a resource needs no key of the cluster's CA"
namespaces shop
keyspace shop prod
ready shop prod
fetch shop prod-etcd-client prod
client prod put greeting hello
