{{- if .Values.storage.enabled }}
{{- $part := list . "storage" }}
{{- $storage := .Values.storage }}
{{- if eq (empty $storage.machine) (empty $storage.storageClass) }}
{{- fail "set either storage.machine to the machine whose disk gets the data, or storage.storageClass to a class of another driver" }}
{{- end }}
{{- if hasKey .Values.storageClasses $storage.storageClass }}
{{- fail "storage.storageClass is a class of kiseki, which cannot store its own data; give a class of another driver" }}
{{- end }}
apiVersion: v1
kind: Service
metadata: {{- include "kiseki.metadata" $part | nindent 2 }}
spec:
  type: {{ $storage.serviceType }}
  selector: {{- include "kiseki.selector" $part | nindent 4 }}
  ports:
    - { name: data, port: 9100 }
    {{- range until (int $storage.chunkServers) }}
    - { name: chunks-{{ . }}, port: {{ add 14000 . }} }
    {{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "kiseki.metadata" $part | nindent 2 }}
spec:
  serviceName: {{ .Release.Name }}-storage-metrics
  selector:
    matchLabels: {{- include "kiseki.selector" $part | nindent 6 }}
  # Otherwise an upgrade could not replace a pod that fails to start.
  podManagementPolicy: Parallel
  template:
    metadata: {{- include "kiseki.podMetadata" (list . (dict) "storage") | nindent 6 }}
    spec:
      {{- $tolerations := $storage.tolerations | default list }}
      {{- if $storage.machine }}
      {{- /* It can run nowhere else, and a drain ends only when the machine's pods have flushed to it. So it returns after its eviction. */}}
      {{- $tolerations = append $tolerations (dict "key" "node.kubernetes.io/unschedulable" "operator" "Exists" "effect" "NoSchedule") }}
      {{- end }}
      {{- include "kiseki.pod" (list . (set (deepCopy $storage) "tolerations" $tolerations)) | nindent 6 }}
      {{- with $storage.machine }}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{ matchFields: [{ key: metadata.name, operator: In, values: [{{ quote . }}] }] }]
      {{- end }}
      serviceAccountName: {{ .Release.Name }}-storage
      securityContext: { runAsUser: 9100, runAsGroup: 9100 }
      terminationGracePeriodSeconds: 60
      initContainers:
        # fsGroup would not apply to a hostPath, and would open the node's keys to a group.
        - name: chown
          {{- include "kiseki.image" . | nindent 10 }}
          command: [chown, "9100:9100", /data]
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL], add: [CHOWN] }
            seccompProfile: { type: RuntimeDefault }
          resources: {{ toJson $storage.resources }}
          volumeMounts:
            - { name: data, mountPath: /data }
        - name: setup
          {{- include "kiseki.image" . | nindent 10 }}
          args: [csi, setup, --data-dir=/data/node, --tenant={{ $storage.tenant }}, --secret={{ .Values.credentialsSecret }}]
          securityContext: {{- include "kiseki.unprivileged" . | nindent 12 }}
          resources: {{ toJson $storage.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
      containers:
        - name: node
          {{- include "kiseki.image" . | nindent 10 }}
          # The node accepts only a token file that no other user can read, and a Secret's files belong to root.
          command: [sh, -c, 'umask 077 && cat /etc/kiseki/http/token >/tmp/token && exec kiseki "$@"', sh]
          args:
            - serve
            - --data-dir=/data/node
            - --listen={{ .Values.listenAddress }}:9100
            - --chunk-servers={{ $storage.chunkServers }}
            - --http={{ .Values.listenAddress }}:9402
            - --http-token-file=/tmp/token
            - --log-level={{ .Values.logLevel }}
            {{- range $storage.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- with $storage.env }}
          env: {{ toJson . }}
          {{- end }}
          ports:
            - { name: data, containerPort: 9100 }
            - { name: dashboard, containerPort: 9402 }
          securityContext: {{- include "kiseki.unprivileged" . | nindent 12 }}
          # This port opens once the node serves. No liveness probe: a recovery or migration may take long.
          readinessProbe:
            tcpSocket: { port: dashboard }
            periodSeconds: 2
            timeoutSeconds: 10
          resources: {{ toJson $storage.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: http, mountPath: /etc/kiseki/http, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            {{- include "kiseki.items" $storage.extraVolumeMounts | indent 12 }}
      volumes:
        {{- if $storage.machine }}
        - { name: data, hostPath: { path: {{ quote $storage.hostPath }}, type: DirectoryOrCreate } }
        {{- end }}
        - { name: http, secret: { secretName: {{ .Release.Name }}-storage } }
        - { name: tmp, emptyDir: {} }
        - name: api
          projected:
            sources:
              - serviceAccountToken: { path: token }
              - configMap: { name: kube-root-ca.crt }
              - downwardAPI: { items: [{ path: namespace, fieldRef: { fieldPath: metadata.namespace } }] }
        {{- include "kiseki.items" $storage.extraVolumes | indent 8 }}
  {{- with $storage.storageClass }}
  # Kubernetes keeps this claim when the StatefulSet is deleted.
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        storageClassName: {{ quote . }}
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: {{ $storage.size }} }
  {{- end }}
{{- end }}
