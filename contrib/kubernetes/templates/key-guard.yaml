{{- /* Kubernetes 1.29 has no admission policies by default. */}}
{{- if and .Values.storage.enabled (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}
{{- $name := printf "%s-key.%s" .Release.Name .Release.Namespace }}
{{- $remedy := printf "save a copy of it, then run: kubectl delete validatingadmissionpolicy,validatingadmissionpolicybinding %s" $name }}
# Refuses to delete the Secret with the tenant's only key, or its namespace. The key outlasts `helm uninstall`, so its guard does too.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "kiseki.labels" (list . "storage") | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: { kubernetes.io/metadata.name: {{ quote .Release.Namespace }} }
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [namespaces, secrets] }
  validations:
    # A request that deletes a whole collection has no name, so this looks at each object.
    - expression: {{ printf "request.resource.resource == 'secrets' && oldObject.metadata.name != %q" .Values.credentialsSecret | quote }}
      reason: Forbidden
      message: {{ printf "the Secret %s/%s has the only key to kiseki's data; %s" .Release.Namespace .Values.credentialsSecret $remedy | quote }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels: {{- include "kiseki.labels" (list . "storage") | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
