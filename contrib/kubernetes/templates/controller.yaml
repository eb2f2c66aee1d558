{{- $part := list . "controller" }}
{{- $controller := .Values.controller }}
apiVersion: v1
kind: Service
metadata: {{- include "kiseki.metadata" $part | nindent 2 }}
spec:
  selector: {{- include "kiseki.selector" $part | nindent 4 }}
  ports:
    - { name: grants, port: 9443 }
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "kiseki.metadata" $part | nindent 2 }}
spec:
  replicas: {{ $controller.replicas }}
  selector:
    matchLabels: {{- include "kiseki.selector" $part | nindent 6 }}
  template:
    metadata: {{- include "kiseki.podMetadata" (list . (dict "prometheus.io/scrape" "true" "prometheus.io/port" "9403") "controller") | nindent 6 }}
    spec:
      {{- include "kiseki.pod" (list . $controller) | nindent 6 }}
      serviceAccountName: {{ .Release.Name }}-controller
      securityContext: { runAsNonRoot: true, runAsUser: 9100, runAsGroup: 9100, fsGroup: 9100 }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "kiseki.selector" $part | nindent 14 }}
      containers:
        - name: controller
          {{- include "kiseki.image" . | nindent 10 }}
          args:
            - csi
            - controller
            - --data-addr={{ include "kiseki.dataAddr" . }}
            - --credentials=/etc/kiseki/credentials/issuer.json
            - --provision
            - --listen={{ .Values.listenAddress }}:9443
            - --tls-cert=/etc/kiseki/tls/tls.crt
            - --tls-key=/etc/kiseki/tls/tls.key
            - --plugin-account={{ .Release.Namespace }}/{{ .Release.Name }}-plugin
            - --metrics={{ .Values.listenAddress }}:9403
            - --grant-lifetime={{ $controller.grantLifetime }}
            - --revoke-after={{ $controller.revokeAfter }}
            - --keep-deleted={{ $controller.keepDeleted }}
            - --log-level={{ .Values.logLevel }}
            {{- if $controller.snapshotterImage }}
            - --socket=/tmp/csi.sock
            {{- end }}
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            {{- include "kiseki.items" $controller.env | indent 12 }}
          ports:
            - { name: grants, containerPort: 9443 }
            - { name: metrics, containerPort: 9403 }
          securityContext: {{- include "kiseki.unprivileged" . | nindent 12 }}
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 5
            timeoutSeconds: 10
          livenessProbe:
            httpGet: { path: /healthz, port: metrics }
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
          resources: {{ toJson $controller.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: credentials, mountPath: /etc/kiseki/credentials, readOnly: true }
            - { name: tls, mountPath: /etc/kiseki/tls, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            {{- include "kiseki.items" $controller.extraVolumeMounts | indent 12 }}
        {{- with $controller.snapshotterImage }}
        - name: snapshotter
          image: {{ quote . }}
          args: [--csi-address=/tmp/csi.sock, --leader-election]
          securityContext: {{- include "kiseki.unprivileged" $ | nindent 12 }}
          resources:
            requests: { cpu: 10m, memory: 32Mi }
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
        {{- end }}
      volumes:
        - name: credentials
          secret:
            secretName: {{ quote .Values.credentialsSecret }}
            items: [{ key: issuer.json, path: issuer.json }]
            defaultMode: 0440
        - name: tls
          secret:
            secretName: {{ $controller.tls.secret | default (printf "%s-controller" .Release.Name) | quote }}
            defaultMode: 0440
        - { name: tmp, emptyDir: { medium: Memory } }
        {{- include "kiseki.items" $controller.extraVolumes | indent 8 }}
