# docs/use/KUBERNETES.md says how to use this chart, and what was tested.
apiVersion: v2
name: kiseki
description: The CSI driver of kiseki, an encrypted distributed filesystem, and an optional storage node
type: application
version: 0.11.0
appVersion: 0.11.0
kubeVersion: ">=1.29.0-0"
