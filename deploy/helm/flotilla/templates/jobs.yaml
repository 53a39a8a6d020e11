{{- $name := include "flotilla.name" . }}
{{- $issuer := .Values.certificates.issuerRef }}
{{- $before := "pre-install,pre-upgrade,pre-rollback" }}
{{- $tidy := "before-hook-creation,hook-succeeded" }}
{{- $flags := list (printf "--replicas=%d" (int .Values.replicas)) }}
{{- if $issuer.name }}
{{- $flags = concat $flags (list (print "--issuer=" $issuer.name) (print "--issuer-kind=" $issuer.kind) (print "--issuer-group=" $issuer.group)) }}
{{- end }}
{{- if include "flotilla.disaster" . | eq "restore" }}
{{- $flags = append $flags (print "--restore-claim=" (include "flotilla.claim" . | fromYaml | toJson)) }}
{{- end }}
{{- $cronJob := eq (include "flotilla.renewer" .) "cronjob" }}
{{- if and $cronJob (eq .Values.certificates.renewSchedule "17 3 * * 0") (lt (int .Values.certificates.validityDays) 15) }}
{{- fail "certificates this short would not outlive one missed weekly renewal: raise certificates.validityDays to 15, or set certificates.renewSchedule" }}
{{- end }}
{{- /* A parent chart may hold several clusters in one release, so the name is checked only where this chart is the release. */}}
{{- if and .Release.IsUpgrade .Chart.IsRoot }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $ours := and (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name) (eq (dig "metadata" "labels" "app.kubernetes.io/name" "" .) "flotilla") }}
{{- if and $ours (ne .metadata.name $name) }}
{{- fail (printf "the nodes were installed with the name %s, and %s would be a new, empty cluster: give the value 'name' of the installation" .metadata.name $name) }}
{{- end }}
{{- end }}
{{- end }}
# The first job runs before Helm has made or changed anything else, so its account is a hook too.
{{ include "flotilla.account" (dict "root" . "account" (print $name "-prepare") "annotations"
  (dict "helm.sh/hook" $before "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" $tidy)) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-prepare
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "flotilla.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $before }}
    helm.sh/hook-delete-policy: {{ $tidy }}
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- include "flotilla.job" (dict "root" . "command" "prepare" "account" (print $name "-prepare") "retries" 0 "flags" $flags) | nindent 2 }}
---
{{ include "flotilla.account" (dict "root" . "account" (print $name "-jobs") "annotations" dict) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-finish
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "flotilla.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: {{ $tidy }}
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- $finish := list (printf "--upgrade-level=%d" (int .Values.upgradeLevel)) }}
  {{- include "flotilla.job" (dict "root" . "command" "finish" "account" (print $name "-jobs") "retries" 2 "flags" $finish) | nindent 2 }}
{{- if $cronJob }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-renew
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "flotilla.labels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.certificates.renewSchedule }}
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      # A pod that never starts or ends would forbid all later renewals. The command itself gives up after an hour.
      activeDeadlineSeconds: 7200
      {{- include "flotilla.job" (dict "root" . "command" "renew" "account" (print $name "-jobs") "retries" 6) | nindent 6 }}
{{- end }}
