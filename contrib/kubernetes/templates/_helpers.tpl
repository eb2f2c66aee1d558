{{/* A "part" argument is a list of the root context and plugin, holder, controller or storage. */}}

{{- define "kiseki.selector" -}}
app.kubernetes.io/name: kiseki
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "kiseki.labels" -}}
{{ include "kiseki.selector" . }}
app.kubernetes.io/version: {{ (first .).Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end }}

{{/* The metadata of an object that is named after its part. */}}
{{- define "kiseki.metadata" -}}
name: {{ (first .).Release.Name }}-{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "kiseki.labels" . | nindent 2 }}
{{- end }}

{{/* The metadata of a part's pods. Takes a list of the root context, the chart's own annotations, and the part's name. */}}
{{- define "kiseki.podMetadata" -}}
{{- $values := get (first .).Values (last .) -}}
labels: {{ merge (include "kiseki.labels" . | fromYaml) ($values.podLabels | default dict) | toJson }}
{{- with merge (dict) ($values.podAnnotations | default dict) (index . 1) }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* Further items of a list, from a value that is a list. */}}
{{- define "kiseki.items" -}}
{{- range . }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{- define "kiseki.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* The fields that every pod has. Takes a list of the root context and the values of a part. */}}
{{- define "kiseki.pod" -}}
enableServiceLinks: false
{{- with (first .).Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field, $value := pick (last .) "priorityClassName" "nodeSelector" "tolerations" "affinity" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The securityContext of a container that needs no privilege. */}}
{{- define "kiseki.unprivileged" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: { drop: [ALL] }
seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "kiseki.controllerHost" -}}
{{ .Release.Name }}-controller.{{ .Release.Namespace }}.svc
{{- end }}

{{/* Not empty if other machines may scrape the plugins. */}}
{{- define "kiseki.pluginIsScraped" -}}
{{- if and .Values.plugin.metricsPort (or .Values.plugin.metricsExposed .Values.metrics.serviceMonitor) }}true{{ end }}
{{- end }}

{{- define "kiseki.dataAddr" -}}
{{- if eq .Values.storage.enabled (not (empty .Values.dataAddr)) }}
{{- fail "set either dataAddr to the HOST:PORT of your storage nodes, or storage.enabled=true to run one in this cluster" }}
{{- end }}
{{- .Values.dataAddr | default (printf "%s-storage.%s.svc:9100" .Release.Name .Release.Namespace) }}
{{- end }}
