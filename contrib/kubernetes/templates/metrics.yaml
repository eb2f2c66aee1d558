{{- $services := dict "controller" (dict "name" "metrics" "port" 9403) }}
{{- if include "kiseki.pluginIsScraped" . }}
{{- $_ := set $services "plugin" (dict "name" "metrics" "port" .Values.plugin.metricsPort) }}
{{- end }}
{{- if .Values.storage.enabled }}
{{- $_ := set $services "storage" (dict "name" "dashboard" "port" 9402) }}
{{- end }}
{{- range $component, $port := $services }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ $component }}-metrics
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "kiseki.labels" (list $ $component) | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- include "kiseki.selector" (list $ $component) | nindent 4 }}
  ports: [{{ toJson $port }}]
{{- end }}
{{- if .Values.metrics.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{ toJson .Values.metrics.labels }}
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: kiseki, app.kubernetes.io/instance: {{ quote .Release.Name }} }
  endpoints:
    - port: metrics
    {{- if .Values.storage.enabled }}
    - port: dashboard
      # The node's label "namespace" means a namespace of kiseki.
      honorLabels: true
      authorization:
        credentials: { name: {{ .Release.Name }}-storage, key: token }
    {{- end }}
{{- end }}
