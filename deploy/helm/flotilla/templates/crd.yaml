{{- /*
Helm installs the directory crds/ only once, and never on an upgrade, so the definition is a template. It can belong to one release only.
It is kept when that release goes, because deleting it would delete every Keyspace resource.
*/}}
{{- $controller := include "flotilla.controller" . | fromJson }}
{{- if $controller.enabled }}
{{- $crd := .Files.Get "files/keyspace-crd.yaml" | fromYaml }}
{{- $install := $controller.crd }}
{{- if kindIs "string" $install }}
{{- $found := lookup $crd.apiVersion $crd.kind "" $crd.metadata.name }}
{{- $owner := dig "metadata" "annotations" dict $found }}
{{- $ours := and (eq (get $owner "meta.helm.sh/release-name") .Release.Name) (eq (get $owner "meta.helm.sh/release-namespace") .Release.Namespace) }}
{{- $install = or (not $found) $ours }}
{{- end }}
{{- if $install }}
{{ merge $crd (dict "metadata" (dict "annotations" (dict "helm.sh/resource-policy" "keep"))) | toYaml }}
{{- end }}
{{- end }}
