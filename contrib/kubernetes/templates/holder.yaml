{{- $part := list . "holder" }}
# Not a container of the plugin's pod, so that the mounts also survive a forced deletion of that pod.
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "kiseki.metadata" $part | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "kiseki.selector" $part | nindent 6 }}
  updateStrategy:
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  # Time for a new holder to get the descriptors before the old one ends.
  minReadySeconds: 5
  template:
    metadata: {{- include "kiseki.podMetadata" (list . (dict) "holder") | nindent 6 }}
    spec:
      {{- include "kiseki.pod" (list . .Values.plugin) | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: holder
          {{- include "kiseki.image" . | nindent 10 }}
          args: [csi, holder, /run/kiseki/holder.sock]
          securityContext: {{- include "kiseki.unprivileged" . | nindent 12 }}
          resources: {{ toJson .Values.holder.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: runtime, mountPath: /run/kiseki }
      volumes:
        - { name: runtime, hostPath: { path: {{ quote .Values.plugin.runtimeDir }}, type: DirectoryOrCreate } }
