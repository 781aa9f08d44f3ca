{{- if .Values.monitoring.rules.enabled }}
{{- /* The name of the storage node that reports, or its address if the name is unknown. */}}
{{- $node := `{{ with printf "holdfast_node_build_info{instance='%s'}" $labels.instance | query }}{{ . | first | label "node" }}{{ else }}{{ $labels.instance }}{{ end }}` }}
{{- /* The name and claim of the volume, or its identifier if no operator reports it. A query keeps them out of the
       labels: an alert whose labels change with the operator would begin its waiting time again. */}}
{{- $volume := `{{ with printf "holdfast_volume_replicas_wanted{volume='%s'}" $labels.volume | query }}{{ . | first | label "name" }} {{ . | first | label "claim" }}{{ else }}{{ $labels.volume }}{{ end }}` }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: holdfast
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    - name: holdfast
      rules:
        - alert: HoldfastVolumeWithoutLeader
          # The operator also reports volumes that no storage node reports; storage nodes keep reporting while the
          # operator is down.
          expr: holdfast_volume_health{state="unavailable"} == 1 or on (volume) max by (volume) (holdfast_replica_leads) == 0
          for: 1m
          labels: { severity: critical }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastvolumewithoutleader") | nindent 12 }}
            summary: Volume {{ $volume }} has no leader and serves no I/O
            description: More than half of its replicas are unreachable. Restart the storage nodes that have them; holdfast explain volume lists them.
        - alert: HoldfastRequestsWait
          expr: holdfast_agent_waiting_seconds > 30
          for: 1m
          labels: { severity: critical }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastrequestswait") | nindent 12 }}
            summary: I/O of volume {{ $volume }} has been stalled for {{ `{{ $value | printf "%.0f" }}` }} s
            description: Run holdfast explain volume, and check the log of the agent at {{ `{{ $labels.instance }}` }}.
        {{- range $alert := list "HoldfastServiceUnserved" (ternary "HoldfastShareUnserved" "" .Values.monitoring.rules.formerAlertNames) | compact }}
        - alert: {{ $alert }}
          expr: max by (volume) (holdfast_volume_unserved) > 0
          for: 2m
          labels: { severity: critical }
          annotations:
            {{- include "holdfast.runbook" (list $ (lower $alert)) | nindent 12 }}
            summary: No server serves the share, keyspace or store with the volume {{ $volume }}
            description: Its clients wait. Run holdfast explain volume to see the cause.
        {{- end }}
        - alert: HoldfastServiceRefusing
          expr: max by (kind, name) (holdfast_service_refusing) > 0
          for: 2m
          labels: { severity: critical }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastservicerefusing") | nindent 12 }}
            summary: The service {{ `{{ $labels.kind }}/{{ $labels.name }}` }} refuses requests of its clients
            description: Run holdfast explain {{ `{{ $labels.kind }} {{ $labels.name }}` }} to see the cause.
        - alert: HoldfastShareFull
          expr: max by (volume) (1 - holdfast_share_available_bytes / holdfast_share_capacity_bytes) > 0.9
          for: 15m
          labels: { severity: warning }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastsharefull") | nindent 12 }}
            summary: The share {{ $volume }} is {{ `{{ $value | humanizePercentage }}` }} full
            description: Raise the size of its claim, or delete files.
        - alert: HoldfastKeyspaceFull
          expr: max by (volume) (holdfast_keyspace_used_bytes / holdfast_keyspace_quota_bytes) > 0.8
          for: 10m
          labels: { severity: warning }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastkeyspacefull") | nindent 12 }}
            summary: The keyspace {{ $volume }} is {{ `{{ $value | humanizePercentage }}` }} full
            description: Raise the size of its Keyspace, or compact its history.
        - alert: HoldfastS3StoreFull
          expr: >-
            max by (store) (holdfast_s3_used_bytes / holdfast_s3_size_bytes) > 0.85
            or max by (store) (holdfast_s3_index_used_bytes / holdfast_s3_index_quota_bytes) > 0.7
          for: 15m
          labels: { severity: warning }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfasts3storefull") | nindent 12 }}
            summary: The S3 store {{ `{{ $labels.store }}` }} is {{ `{{ $value | humanizePercentage }}` }} full
            description: Raise the size of its S3Store, or delete objects and their older versions.
        - alert: HoldfastS3Errors
          expr: sum by (store) (rate(holdfast_s3_requests_total{status=~"500|503"}[5m])) / sum by (store) (rate(holdfast_s3_requests_total[5m])) > 0.01
          for: 10m
          labels: { severity: warning }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfasts3errors") | nindent 12 }}
            summary: The S3 store {{ `{{ $labels.store }}` }} fails {{ `{{ $value | humanizePercentage }}` }} of its requests
            description: Run holdfast explain, and read the logs of its servers.
        - alert: HoldfastTableStoreFull
          expr: max by (name) (holdfast_service_fill_ratio{kind="tables"}) > 0.85
          for: 15m
          labels: { severity: warning }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfasttablestorefull") | nindent 12 }}
            summary: A part of the table store {{ `{{ $labels.name }}` }} is {{ `{{ $value | humanizePercentage }}` }} full
            description: Raise the size of its TableStore, or delete items, indexes or tables.
        - alert: HoldfastTableErrors
          expr: >-
            sum by (name) (rate(holdfast_service_requests_total{kind="tables", code=~"InternalServerError|ThrottlingException"}[5m]))
            / sum by (name) (rate(holdfast_service_requests_total{kind="tables"}[5m])) > 0.01
          for: 10m
          labels: { severity: warning }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfasttableerrors") | nindent 12 }}
            summary: The table store {{ `{{ $labels.name }}` }} fails or throttles {{ `{{ $value | humanizePercentage }}` }} of its requests
            description: Run holdfast explain, and read the logs of its servers.
        - alert: HoldfastVolumeDegraded
          expr: holdfast_volume_replicas_healthy < holdfast_volume_replicas_wanted
          for: 15m
          labels: { severity: warning }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastvolumedegraded") | nindent 12 }}
            summary: Volume {{ `{{ $labels.name }}` }} {{ `{{ $labels.claim }}` }} has {{ `{{ $value }}` }} up-to-date replicas, fewer than desired
            description: If a storage node stays unavailable for nodeLossTimeout, its replica is recreated on another one with enough space.
        - alert: HoldfastCopyStopped
          expr: max by (volume, instance) (holdfast_replica_stopped) > 0
          for: 5m
          labels: { severity: warning }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastcopystopped") | nindent 12 }}
            summary: The replica of volume {{ $volume }} on {{ $node }} has stopped
            description: Run holdfast explain volume to see the cause.
        - alert: HoldfastDataLost
          expr: max by (volume) (holdfast_replica_lost_slots) > 0
          labels: { severity: critical }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastdatalost") | nindent 12 }}
            summary: Volume {{ $volume }} has lost data
            description: Some blocks exist on no replica, and reading them fails. Restore them from a backup.
        - alert: HoldfastDiskFailed
          expr: holdfast_disk_failed > 0
          labels: { severity: critical }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastdiskfailed") | nindent 12 }}
            summary: The disk of {{ $node }} has failed
            description: A quorum may need its replicas. Keep the disk until holdfast explain node advises to replace it.
        - alert: HoldfastDiskCorruption
          expr: increase(holdfast_disk_corrupt_blocks_total[1h]) + increase(holdfast_disk_corrupt_log_segments_total[1h]) > 0
          labels: { severity: warning }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastdiskcorruption") | nindent 12 }}
            summary: The disk of {{ $node }} returned corrupt data
            description: Corrupt blocks are repaired from other replicas or from memory. Replace the disk if this happens again.
        - alert: HoldfastDiskFull
          expr: (holdfast_disk_used_bytes + holdfast_disk_reserved_bytes) / holdfast_disk_capacity_bytes > 0.85
          for: 15m
          labels: { severity: warning }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastdiskfull") | nindent 12 }}
            summary: The disk of {{ $node }} is {{ `{{ $value | humanizePercentage }}` }} full
            description: Add storage nodes, or delete volumes.
        - alert: HoldfastMetadataWithoutLeader
          expr: max by (namespace) (holdfast_metadata_leads) == 0
          for: 5m
          labels: { severity: warning }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastmetadatawithoutleader") | nindent 12 }}
            summary: The metadata plane has no leader
            description: Volumes stay available, but none can be created, deleted or resized. Start the storage nodes that are missing.
        - alert: HoldfastBackupOld
          expr: max by (claim, schedule) (holdfast_backup_overdue) > 0
          for: 1m
          labels: { severity: critical }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastbackupold") | nindent 12 }}
            summary: The claim {{ `{{ $labels.claim }}` }} has missed two backups of the schedule {{ `{{ $labels.schedule }}` }}
            description: Run kubectl get volumebackups --output wide in its namespace to see the cause.
        - alert: HoldfastBackupStoreUnusable
          expr: max by (store) (holdfast_backup_store_ready) == 0
          for: 15m
          labels: { severity: warning }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastbackupstoreunusable") | nindent 12 }}
            summary: The BackupStore {{ `{{ $labels.store }}` }} cannot be used
            description: No backups are made or restored. Run kubectl get backupstores --output wide to see the cause.
        - alert: HoldfastBackupStoreDegraded
          expr: max by (store) (holdfast_backup_store_degraded) > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastbackupstoredegraded") | nindent 12 }}
            summary: The BackupStore {{ `{{ $labels.store }}` }} has damaged backups, or its daily check fails
            description: Run kubectl describe backupstore to see which.
        - alert: HoldfastRestoreTestFailed
          expr: max by (claim, schedule) (holdfast_backup_restore_test_failed) > 0
          labels: { severity: critical }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastrestoretestfailed") | nindent 12 }}
            summary: The last restore test of the claim {{ `{{ $labels.claim }}` }} has failed
            description: Run kubectl describe volumebackupschedule {{ `{{ $labels.schedule }}` }} in its namespace to see the cause.
        - alert: HoldfastMirrorBehind
          expr: max by (mirror) (holdfast_mirror_lag_seconds) > 3 * max by (mirror) (holdfast_mirror_interval_seconds)
          for: 1m
          labels: { severity: critical }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastmirrorbehind") | nindent 12 }}
            summary: This site has had no new point of the mirror {{ `{{ $labels.mirror }}` }} for three intervals
            description: Run kubectl holdfast explain mirror {{ `{{ $labels.mirror }}` }} at both sites to see the cause.
        - alert: HoldfastMirrorDiverged
          expr: max by (mirror) (holdfast_mirror_diverged) > 0
          labels: { severity: critical }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastmirrordiverged") | nindent 12 }}
            summary: This site has writes that the primary of the mirror {{ `{{ $labels.mirror }}` }} lacks
            description: Run kubectl holdfast explain mirror {{ `{{ $labels.mirror }}` }} to see where they are kept, and how to go on.
        - alert: HoldfastOperatorErrors
          expr: increase(holdfast_operator_reconcile_errors_total[15m]) > 10
          for: 15m
          labels: { severity: warning }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastoperatorerrors") | nindent 12 }}
            summary: Operator reconciliation is failing
            description: Check the log of the operator. Volumes stay available, but changes to clusters and volumes are delayed.
        - alert: HoldfastOperatorAway
          expr: absent(holdfast_operator_leading == 1)
          for: 15m
          labels: { severity: warning }
          annotations:
            {{- include "holdfast.runbook" (list . "holdfastoperatoraway") | nindent 12 }}
            summary: No operator is active
            description: Volumes stay available, but changes to clusters and volumes are not carried out. Check the pods of the Deployment holdfast-operator.
{{- end }}

{{- /* The section of the manual about an alert, and its address if `monitoring.rules.docsUrl` is set. */}}
{{- define "holdfast.runbook" }}
{{- $page := printf "operations/monitoring.md#%s" (index . 1) }}
{{- with (index . 0).Values.monitoring.rules.docsUrl }}
{{- printf "runbook_url: %s/%s\n" (trimSuffix "/" .) $page }}
{{- end }}
{{- printf "runbook: docs/%s" $page }}
{{- end }}
