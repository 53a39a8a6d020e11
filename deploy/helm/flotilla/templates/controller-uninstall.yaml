{{- /*
After an uninstall, nothing would remove the controller's finalizers, and the tenants' namespaces could not be deleted. This job does.
It runs when Helm has deleted the controller and its rights, so the controller cannot put them back, and the job's account is a hook too.
*/}}
{{- $name := include "flotilla.name" . }}
{{- if (include "flotilla.controller" . | fromJson).enabled }}
{{- $hook := dict "helm.sh/hook" "post-delete" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $first := merge (dict "helm.sh/hook-weight" "-1") $hook }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-release
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "flotilla.labels" . | nindent 4 }}
  annotations: {{ toJson $first }}
{{- include "flotilla.tenantRights" (dict "root" . "component" "release" "labels" dict "annotations" $first
  "rules" "- {apiGroups: [flotilla.dev], resources: [keyspaces], verbs: [get, list, patch]}") }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-release
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "flotilla.labels" . | nindent 4 }}
  annotations: {{ merge (dict "helm.sh/hook-output-log-policy" "hook-failed") $hook | toJson }}
spec:
  backoffLimit: 2
  template:
    metadata: {{- include "flotilla.jobMetadata" (dict "root" . "component" "release") | nindent 6 }}
    spec:
      {{- include "flotilla.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-release
      restartPolicy: Never
      containers:
        - name: release
          {{- include "flotilla.container" . | nindent 10 }}
          command: [flotilla-controller, release]
          args:
            {{- include "flotilla.controllerScope" . | nindent 12 }}
          {{- /* It lists all Keyspace resources, so it needs more than the other jobs. */}}
          resources: {{ include "flotilla.jobResources" (dict "root" . "memory" "512Mi") }}
{{- end }}
