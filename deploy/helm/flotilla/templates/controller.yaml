{{- $name := include "flotilla.name" . }}
{{- $controller := include "flotilla.controller" . | fromJson }}
{{- if $controller.enabled }}
{{- $labels := set (include "flotilla.labels" . | fromYaml) "app.kubernetes.io/component" "controller" }}
{{- $validity := printf "%dh" (mul 24 .Values.certificates.validityDays) }}
{{- $renews := eq (include "flotilla.renewer" .) "controller" }}
{{- $endpoints := list }}
{{- range until (int .Values.replicas) }}
{{- $endpoints = append $endpoints (printf "%s-%d.%s-peers.%s.svc.%s:7400" $name . $name $.Release.Namespace $.Values.clusterDomain) }}
{{- end }}
{{- $files := dict "limits.json" (include "flotilla.limits" .) }}
{{- with $controller.serverCA }}{{ $_ := set $files "server-ca.crt" . }}{{ end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-controller
  namespace: {{ quote .Release.Namespace }}
  labels: {{ toJson $labels }}
data: {{ toJson $files }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-controller
  namespace: {{ quote .Release.Namespace }}
  labels: {{ toJson $labels }}
spec:
  replicas: {{ int $controller.replicas }}
  selector:
    matchLabels: {{ toJson $labels }}
  template:
    metadata:
      labels: {{ merge (dict) $labels ($controller.podLabels | default dict) | toJson }}
      {{- /* A kubelet takes a minute or more to update a mounted ConfigMap. With the checksum, new limits hold when Helm has finished. */}}
      {{- $annotations := dict "flotilla.dev/config" (toJson $files | sha256sum) "cluster-autoscaler.kubernetes.io/safe-to-evict" "true" }}
      annotations: {{ merge $annotations ($controller.podAnnotations | default dict) | toJson }}
    spec:
      {{- include "flotilla.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-controller
      containers:
        - name: controller
          {{- include "flotilla.container" . | nindent 10 }}
          command: [flotilla-controller]
          args:
            {{- include "flotilla.controllerScope" . | nindent 12 }}
            - --default-cluster={{ include "flotilla.isDefault" . }}
            - --domain={{ .Values.clusterDomain }}
            - --cluster={{ .Values.cluster }}
            - --endpoints={{ join "," $endpoints }}
            - --etcd-endpoints={{ join "," $endpoints | replace ":7400" ":2379" }}
            - --tls-dir=/tls
            - --limits=/config/limits.json
            - --validity={{ $controller.validity | default $validity }}
            {{- /* YAML reads a bare off as false. */}}
            - --compaction={{ $controller.compaction | default "off" | toJson | trimAll "\"" }}
            {{- with $controller.address }}
            - {{ print "--address=" . | quote }}
            {{- end }}
            {{- if $controller.serverCA }}
            - --server-ca=/config/server-ca.crt
            {{- end }}
            {{- if $renews }}
            - --renew-validity=$(FLOTILLA_VALIDITY)
            - --renew-hosts=$(FLOTILLA_HOST)
            - --renew-keyspaces=$(FLOTILLA_KEYSPACES)
          # These are also the settings of `kubectl exec deployment/NAME-controller -- flotilla kubernetes renew`.
          env:
            - {name: FLOTILLA_NAME, value: {{ quote $name }}}
            - {name: FLOTILLA_DOMAIN, value: {{ quote .Values.clusterDomain }}}
            - {name: FLOTILLA_CLUSTER, value: {{ quote .Values.cluster }}}
            - {name: FLOTILLA_VALIDITY, value: {{ $validity }}}
            - {name: FLOTILLA_HOST, value: {{ include "flotilla.hosts" . | quote }}}
            - {name: FLOTILLA_KEYSPACES, value: {{ join "," .Values.keyspaces | quote }}}
            {{- end }}
          ports:
            - {name: metrics, containerPort: 8080}
            - {name: health, containerPort: 8081}
          livenessProbe: {httpGet: {path: /healthz, port: health}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: health}, periodSeconds: 3, timeoutSeconds: 3}
          resources: {{ toJson $controller.resources }}
          volumeMounts:
            - {name: config, mountPath: /config, readOnly: true}
            - {name: tls, mountPath: /tls, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: config, configMap: {name: {{ $name }}-controller}}
        - name: tls
          secret:
            secretName: {{ $name }}-admin
            defaultMode: 288 # 0440
            items: [{key: ca.crt, path: ca.crt}, {key: tls.crt, path: client.crt}, {key: tls.key, path: client.key}]
        - {name: tmp, emptyDir: {medium: Memory, sizeLimit: 8Mi}}
{{- end }}
