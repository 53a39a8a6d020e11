{{- $name := include "flotilla.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "flotilla.labels" . | nindent 4 }}
  {{- /* These values change only hooks. Argo CD does not compare hooks, and syncs automatically only if something differs. */}}
  {{- if or .Values.disaster .Values.upgradeLevel }}
  annotations:
    flotilla.dev/disaster: {{ .Values.disaster | default "" | quote }}
    flotilla.dev/upgrade-level: {{ int .Values.upgradeLevel | quote }}
  {{- end }}
spec:
  clusterIP: None
  # Nodes must find each other to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "flotilla.selector" . | nindent 4 }}
  ports:
    - {name: peers, port: 7400, protocol: UDP}
    - {name: etcd, port: 2379}
    - {name: https, port: 7480}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "flotilla.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "flotilla.selector" . | nindent 4 }}
  ports:
    - {name: etcd, port: 2379}
