{{- $part := list . "plugin" }}
{{- $plugin := .Values.plugin }}
{{- $isScraped := not (empty (include "kiseki.pluginIsScraped" .)) }}
{{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" (toString $plugin.metricsPort) }}
# It has no rights in the API. Its token tells the controller which machine asks for a grant.
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "kiseki.metadata" $part | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "kiseki.metadata" $part | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "kiseki.selector" $part | nindent 6 }}
  # The old pod must run until the new one has its mounts. So the pod declares no port, which would keep the two apart.
  updateStrategy:
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  template:
    metadata: {{- include "kiseki.podMetadata" (list . (ternary $scrape (dict) $isScraped) "plugin") | nindent 6 }}
    spec:
      {{- include "kiseki.pod" (list . $plugin) | nindent 6 }}
      serviceAccountName: {{ .Release.Name }}-plugin
      # A mount's connections and process ids must stay valid from one pod to the next.
      hostNetwork: true
      hostPID: true
      dnsPolicy: ClusterFirstWithHostNet
      # Above the plugin's --stop-timeout.
      terminationGracePeriodSeconds: 120
      containers:
        - name: plugin
          {{- include "kiseki.image" . | nindent 10 }}
          args:
            - csi
            - node
            - --node-name=$(NODE_NAME)
            - --data-addr={{ include "kiseki.dataAddr" . }}
            - --controller=https://{{ include "kiseki.controllerHost" . }}:9443
            - --controller-ca=/etc/kiseki/controller/ca.crt
            - --token-file=/etc/kiseki/controller/token
            - {{ printf "--kubelet-dir=%s" $plugin.kubeletDir | quote }}
            - --holder=/run/kiseki/holder.sock
            - --ready-file=/tmp/ready
            - --cache-max={{ $plugin.cacheMax }}
            - --memory-cache-max={{ $plugin.memoryCacheMax }}
            {{- with $plugin.maxVolumes }}
            - --max-volumes={{ int . }}
            {{- end }}
            {{- with $plugin.maxInlineVolumes }}
            - --max-inline-volumes={{ int . }}
            {{- end }}
            {{- with $plugin.inlineCacheMax }}
            - --inline-cache-max={{ . }}
            {{- end }}
            {{- if eq (toString $plugin.inlineVolumes) "false" }}
            - --no-inline-volumes
            {{- end }}
            - --log-level={{ .Values.logLevel }}
            {{- if eq (toString $plugin.cacheEncryption) "false" }}
            - -o
            - cache_encryption=off
            {{- end }}
            {{- if $plugin.cacheShared }}
            # In the volume `cache`, which every plugin has. So running mounts keep their pools after any change of this value.
            - -o
            - cache_shared=/var/cache/kiseki/kept{{ with $plugin.cacheSharedTtl }},cache_shared_ttl={{ . }}{{ end }}
            {{- end }}
            {{- with $plugin.mountOptions }}
            - -o
            - {{ join "," . | quote }}
            {{- end }}
            {{- if $plugin.metricsPort }}
            - --metrics={{ ternary .Values.listenAddress "127.0.0.1" $isScraped }}:{{ $plugin.metricsPort }}
            {{- end }}
          env:
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            {{- include "kiseki.items" $plugin.env | indent 12 }}
          # Kubernetes requires this for Bidirectional propagation.
          securityContext: { privileged: true }
          # A plugin stays ready, so a probe that ends saves starting a process every few seconds. It must never fail for good, and there is
          # no liveness probe: either would kill the machine's mounts.
          startupProbe:
            exec: { command: [cat, /tmp/ready] }
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 2147483647
          resources: {{ toJson $plugin.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: kubelet, mountPath: {{ quote $plugin.kubeletDir }}, mountPropagation: Bidirectional }
            - { name: runtime, mountPath: /run/kiseki }
            - { name: cache, mountPath: /var/cache/kiseki }
            - { name: controller, mountPath: /etc/kiseki/controller, readOnly: true }
            {{- include "kiseki.items" $plugin.extraVolumeMounts | indent 12 }}
      volumes:
        - { name: kubelet, hostPath: { path: {{ quote $plugin.kubeletDir }}, type: Directory } }
        - { name: runtime, hostPath: { path: {{ quote $plugin.runtimeDir }}, type: DirectoryOrCreate } }
        - { name: cache, hostPath: { path: {{ quote $plugin.cacheDir }}, type: DirectoryOrCreate } }
        - name: controller
          projected:
            sources:
              - serviceAccountToken: { path: token, audience: kiseki.csi }
              - configMap: { name: {{ .Release.Name }}-controller }
        {{- include "kiseki.items" $plugin.extraVolumes | indent 8 }}
