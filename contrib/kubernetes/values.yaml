image:
  # The name in the archive of scripts/package. Change it if you push the image to a registry.
  repository: localhost/kiseki
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# HOST:PORT of your storage nodes, separated by commas. Give either this or storage.enabled.
dataAddr: ""
# The Secret whose key issuer.json has the output of `kiseki tenant issuer`. With storage.enabled, the storage node creates it.
# Helm never changes or deletes it. With storage.enabled, an admission policy refuses to delete it or its namespace.
credentialsSecret: kiseki-credentials

logLevel: info
# The ports listen on this address. Use "[::]" in a cluster without IPv4.
listenAddress: 0.0.0.0

# Each key is the name of a StorageClass. Kubernetes allows no change of an existing class's parameters or reclaimPolicy.
storageClasses:
  kiseki:
    isDefault: false
    reclaimPolicy: Delete
    mountOptions: []
    # inodes: the limit on the inodes of each volume, such as 5M.
    # owner, mode: of each volume's root, such as "1000:1000" and "2770".
    # fsGroup: when the volume's root gets the pod's fsGroup: always, never, or unowned (only while its group is 0).
    #   Default: always, unless owner is set.
    # stage: the paths to stage, for snapshots without a copy. A claim's annotation kiseki.csi/stage overrides it.
    # datasets: the kiseki namespaces whose snapshots a claim may name.
    # datasetReaders: the Kubernetes namespaces whose claims may do so, or "*".
    parameters: {}

# The node plugin runs the mounts of a machine.
plugin:
  # The kubelet's --root-dir, as the kubelet spells it, also if that is a symbolic link. MicroK8s: /var/snap/microk8s/common/var/lib/kubelet
  kubeletDir: /var/lib/kubelet
  # On the machine's tmpfs: grants and the state of the mounts. Change it only while no volume is mounted.
  runtimeDir: /run/kiseki-csi
  # On a local disk. Change it only while no volume is mounted.
  cacheDir: /var/cache/kiseki-csi
  # One limit for the disk caches of all volumes of a machine; see also cacheShared. A volume without `stage` gets a quarter by default.
  cacheMax: 50G
  # true keeps the datasets that volumes stage from snapshots, so that a machine fetches each once for all its pods. They are always encrypted.
  # They are in the directory `kept` of cacheDir, and may take another cacheMax. If you return to false, delete that directory yourself.
  cacheShared: false
  # A kept dataset is deleted once no volume has used it for this long, or earlier if another dataset needs its space.
  cacheSharedTtl: 7d
  # false is for a cacheDir on an encrypted disk: new mounts then cache plaintext, and can use FUSE passthrough.
  cacheEncryption: true
  # The largest cache_l1_max of a volume, and of a pod's inline volumes together.
  memoryCacheMax: 1G
  # The most volumes that a machine mounts at one time. The scheduler respects it for claims.
  maxVolumes: 100
  # false refuses new inline volumes, which any pod's author can declare.
  inlineVolumes: true
  # For the inline volumes of one Kubernetes namespace on a machine: their number, and the disk cache that they may pin together.
  # That is also the largest disk cache of each. A kept dataset counts once. Default: half of cacheMax.
  maxInlineVolumes: 32
  inlineCacheMax: ""
  # Options of every new mount, such as cache_l1_max=512M. They override a volume's own.
  mountOptions: []
  # A port on the machine's loopback address, without authentication. 0 disables it.
  metricsPort: 9404
  # true opens that port on listenAddress, to everyone who can reach the machine. The metrics name its volumes.
  metricsExposed: false
  # Add about 400Mi for each volume that a machine mounts. Set no memory limit: exceeding it kills all mounts of the machine.
  resources:
    requests: { cpu: 100m, memory: 512Mi }
  # These three also apply to the holder.
  priorityClassName: system-node-critical
  nodeSelector: { kubernetes.io/os: linux }
  tolerations: [{ operator: Exists }]
  # Added to the pods, and to their main container. The controller and the storage node have the same five.
  podLabels: {}
  podAnnotations: {}
  env: []
  extraVolumes: []
  extraVolumeMounts: []

# The holder keeps each mount's /dev/fuse and journal, so that a killed plugin can resume it.
holder:
  resources:
    requests: { cpu: 10m, memory: 64Mi }
  podLabels: {}
  podAnnotations: {}

# The controller provisions volumes and issues grants. No other pod has the credentials.
controller:
  replicas: 1
  # A machine renews its grant after half of this time.
  grantLifetime: 12h
  # A grant is revoked once no pod of its machine has used the volume for this long, if the machine has not released it.
  revokeAfter: 5m
  # How long `kiseki namespace undelete` can restore a deleted volume.
  keepDeleted: 7d
  # By default Helm creates a certificate and reuses it in upgrades. `helm template` cannot reuse it, so with that command or Argo CD give
  # a kubernetes.io/tls Secret for the name RELEASE-controller.NAMESPACE.svc, and the PEM text of its CA.
  tls:
    secret: ""
    ca: ""
  # The image of Kubernetes's csi-snapshotter, for VolumeSnapshots. The cluster needs their CRDs and the snapshot controller.
  snapshotterImage: ""
  resources:
    requests: { cpu: 50m, memory: 256Mi }
  priorityClassName: system-cluster-critical
  nodeSelector: { kubernetes.io/os: linux }
  tolerations: []
  affinity: {}
  podLabels: {}
  podAnnotations: {}
  env: []
  extraVolumes: []
  extraVolumeMounts: []

# One storage node, without replicas.
storage:
  enabled: false
  tenant: kubernetes
  # Give either the machine whose hostPath has the data, or the storageClass of another driver for a claim of this size.
  machine: ""
  hostPath: /var/lib/kiseki-storage
  storageClass: ""
  size: 100Gi
  # Child processes that transfer file content. Each needs about 2 CPUs and 2 GiB.
  chunkServers: 0
  # LoadBalancer lets machines outside the cluster mount.
  serviceType: ClusterIP
  # Further arguments and variables of `kiseki serve`, such as --chunks=s3://BUCKET/PREFIX and its keys.
  extraArgs: []
  env: []
  resources:
    requests: { cpu: 200m, memory: 1Gi }
  priorityClassName: system-cluster-critical
  nodeSelector: { kubernetes.io/os: linux }
  # With `machine`, the pod also tolerates node.kubernetes.io/unschedulable, so that its machine can be drained.
  # Add that yourself if the volumes of storageClass are local to a machine.
  tolerations: []
  podLabels: {}
  podAnnotations: {}
  # For example, for an object store with a private CA:
  #   extraArgs: [--chunks=s3://BUCKET/PREFIX]
  #   env: [{ name: NODE_EXTRA_CA_CERTS, value: /etc/store/ca.crt }]  # and the store's endpoint and keys
  #   extraVolumes: [{ name: store-ca, configMap: { name: store-ca } }]
  #   extraVolumeMounts: [{ name: store-ca, mountPath: /etc/store }]
  extraVolumes: []
  extraVolumeMounts: []

metrics:
  # Creates a ServiceMonitor for the Prometheus Operator, with these labels. It implies plugin.metricsExposed.
  serviceMonitor: false
  labels: {}
