{{- define "flotilla.controllerRules" -}}
- {apiGroups: [flotilla.dev], resources: [keyspaces], verbs: [get, list, watch, patch]}
- {apiGroups: [flotilla.dev], resources: [keyspaces/status], verbs: [patch]}
- {apiGroups: [flotilla.dev], resources: [keyspaces/finalizers], verbs: [update]}
# Tenants choose the names of their Secrets, so the rule cannot list them.
- {apiGroups: [""], resources: [secrets], verbs: [get, list, watch, create, update, delete]}
# The UID tells a namespace from an earlier one of its name. In a Role, this covers only the Role's own namespace.
- {apiGroups: [""], resources: [namespaces], verbs: [get]}
- {apiGroups: [events.k8s.io], resources: [events], verbs: [create, patch]}
{{- end }}
{{- $name := include "flotilla.name" . }}
{{- $controller := include "flotilla.controller" . | fromJson }}
{{- if $controller.enabled }}
{{- $metadata := dict "name" (print $name "-controller") "namespace" .Release.Namespace "labels" (include "flotilla.labels" . | fromYaml) | toJson }}
apiVersion: v1
kind: ServiceAccount
metadata: {{ $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ $metadata }}
rules:
  # The record of each resource, and the Service of each shard.
  - {apiGroups: [""], resources: [secrets], verbs: [get, list, watch, create, update, delete]}
  - {apiGroups: [""], resources: [services], verbs: [get, list, watch, create, update, delete]}
  # Leader election.
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, update], resourceNames: [{{ $name }}-controller]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
  {{- if eq (include "flotilla.renewer" .) "controller" }}
  # The renewal of the release's own certificates.
  - {apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [{{ $name }}-roster]}
  - {apiGroups: [""], resources: [secrets], verbs: [patch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-controller}
subjects: [{kind: ServiceAccount, name: {{ $name }}-controller, namespace: {{ quote .Release.Namespace }}}]
{{- include "flotilla.tenantRights" (dict "root" . "component" "controller" "rules" (include "flotilla.controllerRules" .)
  "labels" (dict "flotilla.dev/default-cluster" (include "flotilla.isDefault" .)) "annotations" dict) }}
{{- if $controller.selfService }}
{{- range $role, $verbs := dict "view" "get, list, watch" "edit" "create, update, patch, delete, deletecollection" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "flotilla.globalName" $ }}:{{ $role }}
  labels:
    {{- include "flotilla.labels" $ | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-{{ $role }}: "true"
rules:
  - {apiGroups: [flotilla.dev], resources: [keyspaces], verbs: [{{ $verbs }}]}
{{- end }}
{{- end }}
{{- end }}
