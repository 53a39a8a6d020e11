{{- $step := include "flotilla.disaster" . }}
{{- if $step }}
{{- $name := include "flotilla.name" . }}
{{- $job := print $name "-disaster" }}
{{- $issuer := .Values.certificates.issuerRef }}
{{- $jobs := .Values.jobs | default dict }}
{{- $tidy := "before-hook-creation,hook-succeeded" }}
{{- /* A rollback runs no step, but its job "prepare" has the flags of its revision, and so needs the same rights. */}}
{{- $hook := dict "helm.sh/hook" "pre-install,pre-upgrade,pre-rollback" "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" $tidy }}
{{- $pods := list }}
{{- $claims := list }}
{{- range until (int .Values.replicas) }}
{{- $pods = append $pods (printf "%s-%d" $name .) }}
{{- $claims = append $claims (printf "data-%s-%d" $name .) }}
{{- end }}
{{- $scratch := true }}
{{- range .Values.extraVolumeMounts }}{{ if eq (clean .mountPath) "/tmp" }}{{ $scratch = false }}{{ end }}{{ end }}
{{- $cloudRole := (.Values.serviceAccount | default dict).annotations | default dict }}
{{ include "flotilla.account" (dict "root" . "account" $job "annotations" (merge (dict) $hook $cloudRole)) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $job }}-pods
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "flotilla.labels" . | nindent 4 }}
  annotations: {{ toJson $hook }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [get, delete], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get], resourceNames: {{ toJson $claims }}}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [create, patch], resourceNames: [{{ first $claims }}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $job }}-pods
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "flotilla.labels" . | nindent 4 }}
  annotations: {{ toJson $hook }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $job }}-pods}
subjects:
  - {kind: ServiceAccount, name: {{ $job }}, namespace: {{ quote .Release.Namespace }}}
  - {kind: ServiceAccount, name: {{ $name }}-prepare, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $job }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "flotilla.labels" . | nindent 4 }}
  annotations:
    # It runs after "prepare", and before Helm waits for pods that only this job can make ready.
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: {{ $tidy }}
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
spec:
  backoffLimit: 0
  # Even a pod that has ended keeps its claim from being deleted.
  ttlSecondsAfterFinished: 600
  template:
    {{- $beside := dict "app.kubernetes.io/name" "flotilla" "statefulset.kubernetes.io/pod-name" (first $pods) }}
    {{- $labels := eq $step "restore" | ternary $beside dict }}
    metadata: {{- include "flotilla.jobMetadata" (dict "root" . "component" "disaster" "labels" $labels) | nindent 6 }}
    spec:
      {{- include "flotilla.pod" . | nindent 6 }}
      serviceAccountName: {{ $job }}
      restartPolicy: Never
      {{- if eq $step "restore" }}
      affinity:
        {{- with (.Values.affinity | default dict).nodeAffinity }}
        nodeAffinity: {{ toJson . }}
        {{- end }}
        # The volume attaches to one machine, so the job runs beside the first pod. If there is none, the job's own labels satisfy this.
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {{ toJson $beside }}}}
      {{- end }}
      containers:
        - name: {{ $step }}
          {{- include "flotilla.container" . | nindent 10 }}
          args:
            {{- include "flotilla.jobArgs" (dict "root" . "command" $step) | nindent 12 }}
            - --timeout=7d
            {{- with include "flotilla.hosts" . }}
            - {{ print "--host=" . | quote }}
            {{- end }}
            {{- if $issuer.name }}
            - --issuer={{ $issuer.name }}
            - --issuer-kind={{ $issuer.kind }}
            - --issuer-group={{ $issuer.group }}
            {{- end }}
            {{- range regexFindAll "\\S+" .Values.disaster -1 | rest }}
            - {{ quote . }}
            {{- end }}
          env: {{ .Values.extraEnv | default list | toJson }}
          envFrom: {{ .Values.extraEnvFrom | default list | toJson }}
          {{- /* It may take as much as a node, but reserves little, so that it fits beside one. */}}
          {{- $requests := dig "resources" "requests" (dict "cpu" "50m" "memory" "64Mi") $jobs }}
          {{- $limits := merge (dict) (dig "limits" dict (.Values.resources | default dict)) (omit (dig "resources" "limits" dict $jobs) "memory") }}
          resources: {{ dict "requests" $requests "limits" $limits | toJson }}
          volumeMounts:
            - {name: flotilla-identity, mountPath: /identity, readOnly: true}
            {{- if eq $step "restore" }}
            - {name: data, mountPath: /data}
            {{- end }}
            {{- if $scratch }}
            - {name: flotilla-scratch, mountPath: /tmp}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {name: flotilla-identity, secret: {secretName: {{ $name }}-identity, optional: true, defaultMode: 288}} # 0440
        {{- if eq $step "restore" }}
        - {name: data, persistentVolumeClaim: {claimName: {{ first $claims }}}}
        {{- end }}
        {{- if $scratch }}
        - {name: flotilla-scratch, emptyDir: {}}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
