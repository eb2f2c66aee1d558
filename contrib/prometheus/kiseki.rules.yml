# Alerts for Prometheus (rule_files). docs/operate/MONITORING.md, "Alerts", has the remedy for each. Mounts and nodes are scraped at
# http://HOST:PORT/metrics: kiseki mount -o http=PORT, kiseki serve --http PORT.
groups:
  - name: kiseki-mounts
    rules:
      - alert: KisekiMountWithoutNode
        expr: kiseki_node_connected == 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.instance }}: a mount cannot reach any storage node" }
      - alert: KisekiNodeNotTrue
        expr: increase(kiseki_node_lies_total[10m]) > 0
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.instance }}: a storage node sent an invalid response" }
      - alert: KisekiProgramsGetErrors
        expr: sum by (instance, operation) (increase(kiseki_fuse_operation_errors_total{error="EIO"}[5m])) > 0
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.instance }}: applications get EIO from {{ $labels.operation }}" }
      - alert: KisekiDiskCacheOutOfUse
        expr: kiseki_cache_disk_in_use == 0
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }}: the disk cache was disabled after repeated failures" }
      - alert: KisekiCredentialsEnd
        expr: kiseki_credentials_expire_timestamp_seconds{grant!="true"} - time() < 14 * 86400
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }}: a mount's credentials expire in {{ $value | humanizeDuration }}" }
  - name: kiseki-nodes
    rules:
      - alert: KisekiNodeDiskFull
        expr: kiseki_node_disk_free_bytes / kiseki_node_disk_size_bytes < 0.1
        for: 10m
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.instance }}: the node's disk has {{ $value | humanizePercentage }} free" }
      - alert: KisekiDataCorrupt
        expr: kiseki_node_corrupt_namespaces > 0 or kiseki_node_damaged_chunks > 0
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.instance }}: the node has found corrupt data" }
      - alert: KisekiNodeDiskFails
        expr: increase(kiseki_node_sync_failures_total[10m]) > 0
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.instance }}: a sync of the node's disk failed" }
      - alert: KisekiNodeDiskSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(kiseki_node_sync_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }}: p99 sync latency of the node's disk is {{ $value | humanizeDuration }}" }
      - alert: KisekiTenantNearLimit
        expr: kiseki_node_stored_bytes / kiseki_node_limit_bytes > 0.9 or kiseki_node_stored_inodes / kiseki_node_limit_inodes > 0.9
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.tenant }} has used {{ $value | humanizePercentage }} of its quota" }
      # Without the instance, so that a failover does not restart the alert.
      - alert: KisekiNamespaceNearLimit
        expr: max without (instance) (kiseki_node_namespace_stored_bytes / kiseki_node_namespace_limit_bytes) > 0.9
        for: 5m
        labels: { severity: warning, limit: bytes }
        annotations: { summary: "{{ $labels.tenant }}/{{ $labels.namespace }} has used {{ $value | humanizePercentage }} of its limit on bytes" }
      - alert: KisekiNamespaceNearLimit
        expr: max without (instance) (kiseki_node_namespace_stored_inodes / kiseki_node_namespace_limit_inodes) > 0.9
        for: 5m
        labels: { severity: warning, limit: inodes }
        annotations: { summary: "{{ $labels.tenant }}/{{ $labels.namespace }} has used {{ $value | humanizePercentage }} of its limit on inodes" }
      # Not the count itself: idle mounts keep it near the limit, and do no harm.
      - alert: KisekiLeasesNearLimit
        expr: rate(kiseki_node_reclaimed_leases_total[5m]) > 100 or rate(kiseki_node_refused_leases_total[5m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }}: mounts keep needing more leases than the node allows" }
      - alert: KisekiNothingCollected
        expr: time() - (kiseki_node_collection_timestamp_seconds > 0) > 3600
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }}: no garbage collection has completed for {{ $value | humanizeDuration }}" }
      # Each site that was seen in the last week needs a node that reports a recent backup, so this also fires if all its nodes are down.
      - alert: KisekiBackupMissing
        expr: count by (cluster) (last_over_time(kiseki_node_full_backup_timestamp_seconds[7d])) unless on (cluster) time() - kiseki_node_full_backup_timestamp_seconds < 2 * 86400 or absent_over_time(kiseki_node_full_backup_timestamp_seconds[7d])
        for: 1h
        labels: { severity: warning }
        annotations: { summary: "no node reports a good full backup from the last two days{{ with $labels.cluster }} for {{ . }}{{ end }}" }
      - alert: KisekiDeletionStopped
        expr: kiseki_node_stopped_sweeps > 0 or kiseki_node_store_held == 0
        for: 15m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }}: garbage collection waits for the operator" }
      - alert: KisekiChunkStoreDown
        expr: kiseki_node_store_up == 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.instance }}: the chunk store is unreachable" }
      - alert: KisekiChunkStoreErrors
        expr: sum by (instance, error) (increase(kiseki_node_store_request_errors_total[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }}: requests to the object store fail with {{ $labels.error }}" }
      - alert: KisekiChunkServerDown
        expr: kiseki_node_chunk_server_up == 0 or increase(kiseki_node_chunk_server_restarts_total[10m]) > 2
        for: 2m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }}: chunk server {{ $labels.server }} is down or keeps restarting" }
  # All nodes report what concerns the whole cluster: give each cluster a job of its own.
  - name: kiseki-clusters
    rules:
      - alert: KisekiClusterNodeDown
        expr: max by (job) (kiseki_cluster_nodes{state="down"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "{{ $value }} cluster nodes are down" }
      - alert: KisekiNodeUnfit
        expr: max by (job, cause) (kiseki_cluster_unfit_nodes) > 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "a node of the cluster is unfit to own tenants; cause: {{ $labels.cause }}" }
      - alert: KisekiNodeWithoutLease
        expr: kiseki_cluster_lease_valid == 0
        for: 30s
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.instance }}: the node has no etcd lease and serves no tenant" }
      - alert: KisekiLeaseUnstable
        expr: increase(kiseki_cluster_lease_losses_total[30m]) > 2
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }}: the node keeps losing its etcd lease" }
      - alert: KisekiTenantWithoutOwner
        expr: max by (job) (kiseki_cluster_ownerless_tenants) > 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "{{ $value }} tenants have no owner" }
      - alert: KisekiReplicaLags
        expr: kiseki_cluster_replica_lag_seconds > 300
        labels: { severity: warning }
        annotations: { summary: "node {{ $labels.replica }} is {{ $value | humanizeDuration }} behind {{ $labels.instance }}" }
      - alert: KisekiEtcdMemberDown
        expr: min by (job, member) (kiseki_etcd_member_up) == 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "etcd does not respond at {{ $labels.member }}" }
      - alert: KisekiEtcdSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(kiseki_etcd_commit_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }}: p99 etcd commit latency is {{ $value | humanizeDuration }}" }
      - alert: KisekiEtcdNearQuota
        expr: max by (job, member) (kiseki_etcd_member_size_bytes > 0.8 * kiseki_etcd_member_quota_bytes)
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "etcd at {{ $labels.member }} holds {{ $value | humanize1024 }}B" }
      - alert: KisekiEtcdCorrupt
        expr: max by (job) (kiseki_etcd_corrupt) == 1
        labels: { severity: critical }
        annotations: { summary: "etcd has raised its CORRUPT alarm and refuses all changes" }
      - alert: KisekiEtcdFull
        expr: max by (job) (kiseki_etcd_full) == 1
        labels: { severity: critical }
        annotations: { summary: "etcd is at its quota: applications get ENOSPC" }
