apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: kiseki.csi
  labels: {{- include "kiseki.labels" (list . "plugin") | nindent 4 }}
spec:
  attachRequired: false
  podInfoOnMount: true
  # The plugin applies fsGroup itself, to the volume's root only.
  fsGroupPolicy: File
  # Gives the plugin an inline volume's renewed Secret.
  requiresRepublish: true
  # This field cannot be changed, so the plugin enforces plugin.inlineVolumes.
  volumeLifecycleModes: [Persistent, Ephemeral]
{{- range $name, $class := .Values.storageClasses }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ quote $name }}
  labels: {{- include "kiseki.labels" (list $ "controller") | nindent 4 }}
  {{- if $class.isDefault }}
  annotations: { storageclass.kubernetes.io/is-default-class: "true" }
  {{- end }}
provisioner: kiseki.csi
allowVolumeExpansion: true
reclaimPolicy: {{ $class.reclaimPolicy | default "Delete" }}
{{- range $field, $value := pick $class "mountOptions" "parameters" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}
{{- if .Values.controller.snapshotterImage }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "kiseki.labels" (list . "controller") | nindent 4 }}
driver: kiseki.csi
deletionPolicy: Delete
{{- end }}
