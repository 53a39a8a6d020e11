{{/* The names of objects and the ports must agree with internal/operator/helm. */}}

{{/* The longest name that is made from this one is that of the CronJob, which may have 52 characters. */}}
{{- define "flotilla.name" -}}
{{- $name := .Values.name | default .Release.Name -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" $name) -}}
{{- fail (printf "%q cannot begin the names of services and jobs: set the value 'name' to a letter and up to 39 of a-z, 0-9 and inner '-'" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "flotilla.labels" -}}
app.kubernetes.io/name: flotilla
app.kubernetes.io/instance: {{ include "flotilla.name" . | quote }}
{{- end -}}

{{/* Selects the nodes, and not the pods of the jobs. */}}
{{- define "flotilla.selector" -}}
{{ include "flotilla.labels" . }}
app.kubernetes.io/component: node
{{- end -}}

{{/* What the pods of the nodes, the controller and the jobs have in common. */}}
{{- define "flotilla.pod" -}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end -}}

{{- define "flotilla.container" -}}
image: {{ quote .Values.image }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext: {{ toJson .Values.securityContext }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end -}}

{{/*
The resources of a job, as JSON. It takes a dict of root and memory, which is the limit unless the value "jobs" has one.
With --reuse-values, a release of an earlier chart lacks the defaults of values.yaml.
*/}}
{{- define "flotilla.jobResources" -}}
{{- $resources := dict "requests" (dict "cpu" "50m" "memory" "64Mi") "limits" (dict "memory" .memory) -}}
{{- (mergeOverwrite (dict "resources" $resources) (.root.Values.jobs | default dict)).resources | toJson -}}
{{- end -}}

{{/* The labels and annotations of a job's pod. It takes a dict of root, component and perhaps labels. */}}
{{- define "flotilla.jobMetadata" -}}
{{- $jobs := .root.Values.jobs | default dict -}}
{{- $labels := set (include "flotilla.labels" .root | fromYaml) "app.kubernetes.io/component" .component -}}
labels: {{ merge $labels (.labels | default dict) ($jobs.podLabels | default dict) | toJson }}
annotations: {{ $jobs.podAnnotations | default dict | toJson }}
{{- end -}}

{{/* The arguments that each "flotilla kubernetes COMMAND" begins with. It takes a dict of root and command. */}}
{{- define "flotilla.jobArgs" -}}
- kubernetes
- {{ .command }}
- --name={{ include "flotilla.name" .root }}
- --domain={{ .root.Values.clusterDomain }}
- --cluster={{ .root.Values.cluster }}
- --validity={{ int .root.Values.certificates.validityDays }}d
{{- end -}}

{{/* The spec of a Job. It takes a dict of root, command, account, retries and perhaps flags. */}}
{{- define "flotilla.job" -}}
{{- $values := .root.Values -}}
backoffLimit: {{ .retries }}
template:
  metadata: {{- include "flotilla.jobMetadata" (dict "root" .root "component" .command) | nindent 4 }}
  spec:
    {{- include "flotilla.pod" .root | nindent 4 }}
    serviceAccountName: {{ .account }}
    restartPolicy: Never
    containers:
      - name: {{ .command }}
        {{- include "flotilla.container" .root | nindent 8 }}
        args:
          {{- include "flotilla.jobArgs" . | nindent 10 }}
          {{- with include "flotilla.hosts" .root }}
          - {{ print "--host=" . | quote }}
          {{- end }}
          {{- with $values.keyspaces }}
          - --keyspaces={{ join "," . }}
          {{- end }}
          {{- range .flags }}
          - {{ quote . }}
          {{- end }}
        resources: {{ include "flotilla.jobResources" (dict "root" .root "memory" "256Mi") }}
        volumeMounts: [{name: tmp, mountPath: /tmp}]
    volumes: [{name: tmp, emptyDir: {medium: Memory, sizeLimit: 8Mi}}]
{{- end -}}

{{/* A service account that reaches this release's Secrets, roster and claims, and no others. It takes a dict of root, account and annotations. */}}
{{- define "flotilla.account" -}}
{{- $name := include "flotilla.name" .root -}}
{{- $certificates := list (print $name "-admin") (print $name "-metrics") -}}
{{- $claims := list -}}
{{- range until 64 -}}
{{- $certificates = append $certificates (printf "%s-node-%d" $name .) -}}
{{- $claims = append $claims (printf "data-%s-%d" $name .) -}}
{{- end -}}
{{- range .root.Values.keyspaces }}{{ $certificates = append $certificates (printf "%s-keyspace-%s" $name .) }}{{ end -}}
{{- $labels := include "flotilla.labels" .root | fromYaml -}}
{{- $metadata := dict "name" .account "namespace" .root.Release.Namespace "labels" $labels "annotations" .annotations | toJson -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{ $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ $metadata }}
rules:
  - {apiGroups: [""], resources: [configmaps], verbs: [get, create, patch], resourceNames: [{{ $name }}-roster]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, patch], resourceNames: {{ toJson $claims }}}
  {{- if .root.Values.certificates.issuerRef.name }}
  - {apiGroups: [""], resources: [secrets], verbs: [get, delete], resourceNames: {{ toJson $certificates }}}
  - {apiGroups: [cert-manager.io], resources: [certificates], verbs: [get, create, patch, delete], resourceNames: {{ toJson $certificates }}}
  {{- else }}
  - {apiGroups: [""], resources: [secrets], verbs: [get, create, patch], resourceNames: [{{ $name }}-ca]}
  - {apiGroups: [""], resources: [secrets], verbs: [get, create, patch, delete], resourceNames: {{ toJson $certificates }}}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .account }}}
subjects: [{kind: ServiceAccount, name: {{ .account }}, namespace: {{ quote .root.Release.Namespace }}}]
{{- end -}}

{{/* The spec of a node's claim. */}}
{{- define "flotilla.claim" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ .Values.storage.size }}}}
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
{{- end -}}
