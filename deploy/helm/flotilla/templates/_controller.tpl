{{/* The value "controller", as JSON. With --reuse-values, a release of an earlier chart lacks the defaults of values.yaml. */}}
{{- define "flotilla.controller" -}}
{{- $resources := dict "requests" (dict "cpu" "50m" "memory" "64Mi") "limits" (dict "memory" "512Mi") -}}
{{- $values := dict "enabled" true "replicas" 1 "crd" "auto" "defaultCluster" "auto" "compaction" "1h" "limits" dict "resources" $resources -}}
{{- range $key, $value := .Values.controller }}{{ $_ := set $values $key $value }}{{ end -}}
{{- toJson $values -}}
{{- end -}}

{{/* Begins the names of objects outside the release's namespace. Another namespace may have a release of the same name. */}}
{{- define "flotilla.globalName" -}}
flotilla:{{ .Release.Namespace }}:{{ include "flotilla.name" . }}
{{- end -}}

{{/* Who renews the certificates of the release: cert-manager, cronjob or controller. */}}
{{- define "flotilla.renewer" -}}
{{- if .Values.certificates.issuerRef.name -}}
cert-manager
{{- else if and (include "flotilla.controller" . | fromJson).enabled (eq .Values.certificates.renewSchedule "17 3 * * 0") -}}
controller
{{- else -}}
cronjob
{{- end -}}
{{- end -}}

{{/* The further names in the nodes' certificates. The controller makes a Service in the release's namespace for each shard. */}}
{{- define "flotilla.hosts" -}}
{{- $hosts := .Values.certificates.hosts -}}
{{- if (include "flotilla.controller" . | fromJson).enabled }}{{ $hosts = append $hosts (printf "*.%s.svc" .Release.Namespace) }}{{ end -}}
{{- uniq $hosts | join "," -}}
{{- end -}}

{{/*
Whether this release takes the resources that name no cluster: true or false. With "auto", the first release does. The answer is kept
in a label of its ClusterRole, so that an upgrade does not change it.
*/}}
{{- define "flotilla.isDefault" -}}
{{- $controller := include "flotilla.controller" . | fromJson -}}
{{- if kindIs "bool" $controller.defaultCluster -}}
{{- $controller.defaultCluster -}}
{{- else if $controller.watchNamespaces -}}
true
{{- else -}}
{{- $answers := dict -}}
{{- range (lookup "rbac.authorization.k8s.io/v1" "ClusterRole" "" "").items -}}
{{- $_ := set $answers .metadata.name (dig "metadata" "labels" "flotilla.dev/default-cluster" "" .) -}}
{{- end -}}
{{- get $answers (print (include "flotilla.globalName" .) ":controller") | default (values $answers | has "true" | not) -}}
{{- end -}}
{{- end -}}

{{/* The flags that tell flotilla-controller which release it works for, and in which namespaces. */}}
{{- define "flotilla.controllerScope" -}}
- --name={{ include "flotilla.name" . }}
- --namespace={{ .Release.Namespace }}
{{- with (include "flotilla.controller" . | fromJson).watchNamespaces }}
- --watch-namespaces={{ join "," . }}
{{- end }}
{{- end -}}

{{/*
Gives the account NAME-COMPONENT rights in the tenants' namespaces: by a Role in each watched one, or else by a ClusterRole.
It takes a dict of root, component, rules, labels and annotations.
*/}}
{{- define "flotilla.tenantRights" -}}
{{- $role := print (include "flotilla.globalName" .root) ":" .component -}}
{{- $labels := merge (include "flotilla.labels" .root | fromYaml) .labels -}}
{{- range (include "flotilla.controller" .root | fromJson).watchNamespaces | default (list "") }}
{{- $kind := empty . | ternary "ClusterRole" "Role" }}
{{- $metadata := dict "name" $role "labels" $labels "annotations" $.annotations }}
{{- with . }}{{ $_ := set $metadata "namespace" . }}{{ end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata: {{ toJson $metadata }}
rules: {{- $.rules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata: {{ toJson $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ quote $role }}}
subjects: [{kind: ServiceAccount, name: {{ include "flotilla.name" $.root }}-{{ $.component }}, namespace: {{ quote $.root.Release.Namespace }}}]
{{- end }}
{{- end -}}
