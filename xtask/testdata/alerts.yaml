# Tests of the chart's alerts, which `cargo xtask verify` runs with `promtool test rules`. Each alert has a test in which it
# fires after its time, and one in which it does not fire.
rule_files: [rules.yaml]
evaluation_interval: 30s
tests:
  - name: a volume has no leader, and no operator reports it
    interval: 30s
    input_series:
      - {series: 'holdfast_replica_leads{volume="7a", instance="a"}', values: "1x3 0x20"}
      - {series: 'holdfast_replica_leads{volume="7a", instance="b"}', values: "0x23"}
    alert_rule_test:
      - {eval_time: 2m30s, alertname: HoldfastVolumeWithoutLeader, exp_alerts: []}
      - eval_time: 3m
        alertname: HoldfastVolumeWithoutLeader
        exp_alerts:
          - exp_labels: {severity: critical, volume: 7a}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastvolumewithoutleader
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastvolumewithoutleader
              summary: Volume 7a has no leader and serves no I/O
              description: >-
                More than half of its replicas are unreachable. Restart the storage nodes that have them; holdfast explain
                volume lists them.

  - name: the operator reports that a volume is unavailable, but its storage nodes do not answer
    interval: 30s
    input_series:
      - series: 'holdfast_volume_health{volume="7a", name="pvc-1", claim="shop/orders", state="unavailable"}'
        values: "0x3 1x20"
      - {series: 'holdfast_volume_replicas_wanted{volume="7a", name="pvc-1", claim="shop/orders"}', values: "3x23"}
    alert_rule_test:
      - {eval_time: 2m30s, alertname: HoldfastVolumeWithoutLeader, exp_alerts: []}
      - eval_time: 3m
        alertname: HoldfastVolumeWithoutLeader
        exp_alerts:
          - exp_labels: {severity: critical, volume: 7a, name: pvc-1, claim: shop/orders, state: unavailable}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastvolumewithoutleader
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastvolumewithoutleader
              summary: Volume pvc-1 shop/orders has no leader and serves no I/O
              description: >-
                More than half of its replicas are unreachable. Restart the storage nodes that have them; holdfast explain
                volume lists them.

  - name: a share has no server for a moment, and then for long
    interval: 30s
    input_series:
      - {series: 'holdfast_volume_unserved{volume="7a", instance="a"}', values: "1 0x2 1x20"}
    alert_rule_test:
      - {eval_time: 3m30s, alertname: HoldfastShareUnserved, exp_alerts: []}
      - eval_time: 4m
        alertname: HoldfastShareUnserved
        exp_alerts:
          - exp_labels: {severity: critical, volume: 7a}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastshareunserved
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastshareunserved
              summary: No server serves the share, keyspace or store with the volume 7a
              description: Its clients wait. Run holdfast explain volume to see the cause.
      - {eval_time: 3m30s, alertname: HoldfastServiceUnserved, exp_alerts: []}
      - eval_time: 4m
        alertname: HoldfastServiceUnserved
        exp_alerts:
          - exp_labels: {severity: critical, volume: 7a}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastserviceunserved
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastserviceunserved
              summary: No server serves the share, keyspace or store with the volume 7a
              description: Its clients wait. Run holdfast explain volume to see the cause.

  - name: a keyspace refuses its clients for a moment, and then for long
    interval: 30s
    input_series:
      - {series: 'holdfast_service_refusing{kind="keyspace", name="app", instance="a"}', values: "1 0x2 1x20"}
    alert_rule_test:
      - {eval_time: 3m30s, alertname: HoldfastServiceRefusing, exp_alerts: []}
      - eval_time: 4m
        alertname: HoldfastServiceRefusing
        exp_alerts:
          - exp_labels: {severity: critical, kind: keyspace, name: app}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastservicerefusing
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastservicerefusing
              summary: The service keyspace/app refuses requests of its clients
              description: Run holdfast explain keyspace app to see the cause.

  - name: a share fills up
    interval: 1m
    input_series:
      - {series: 'holdfast_share_available_bytes{volume="7a", instance="a"}', values: "50x19 5x20"}
      - {series: 'holdfast_share_capacity_bytes{volume="7a", instance="a"}', values: "100x40"}
    alert_rule_test:
      - {eval_time: 34m, alertname: HoldfastShareFull, exp_alerts: []}
      - eval_time: 35m
        alertname: HoldfastShareFull
        exp_alerts:
          - exp_labels: {severity: warning, volume: 7a}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastsharefull
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastsharefull
              summary: The share 7a is 95% full
              description: Raise the size of its claim, or delete files.

  - name: a share moves to another server, and is full only for a while
    interval: 1m
    input_series:
      - {series: 'holdfast_volume_unserved{volume="7a", instance="a"}', values: "0 1 0x38"}
      - {series: 'holdfast_share_available_bytes{volume="7a", instance="a"}', values: "50 5x9 50x29"}
      - {series: 'holdfast_service_refusing{kind="share", name="app", instance="a"}', values: "0 1 0x38"}
      - {series: 'holdfast_share_capacity_bytes{volume="7a", instance="a"}', values: "100x40"}
    alert_rule_test:
      - {eval_time: 1m30s, alertname: HoldfastShareUnserved, exp_alerts: []}
      - {eval_time: 5m, alertname: HoldfastShareUnserved, exp_alerts: []}
      - {eval_time: 1m30s, alertname: HoldfastServiceUnserved, exp_alerts: []}
      - {eval_time: 5m, alertname: HoldfastServiceUnserved, exp_alerts: []}
      - {eval_time: 1m30s, alertname: HoldfastServiceRefusing, exp_alerts: []}
      - {eval_time: 5m, alertname: HoldfastServiceRefusing, exp_alerts: []}
      - {eval_time: 10m, alertname: HoldfastShareFull, exp_alerts: []}
      - {eval_time: 20m, alertname: HoldfastShareFull, exp_alerts: []}

  - name: a keyspace fills up
    interval: 1m
    input_series:
      - {series: 'holdfast_keyspace_used_bytes{volume="7a", instance="a"}', values: "50x9 85x20"}
      - {series: 'holdfast_keyspace_quota_bytes{volume="7a", instance="a"}', values: "100x30"}
    alert_rule_test:
      - {eval_time: 19m, alertname: HoldfastKeyspaceFull, exp_alerts: []}
      - eval_time: 20m
        alertname: HoldfastKeyspaceFull
        exp_alerts:
          - exp_labels: {severity: warning, volume: 7a}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastkeyspacefull
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastkeyspacefull
              summary: The keyspace 7a is 85% full
              description: Raise the size of its Keyspace, or compact its history.

  - name: a keyspace is compacted in time
    interval: 1m
    input_series:
      - {series: 'holdfast_keyspace_used_bytes{volume="7a", instance="a"}', values: "50 85x5 50x20"}
      - {series: 'holdfast_keyspace_quota_bytes{volume="7a", instance="a"}', values: "100x30"}
    alert_rule_test:
      - {eval_time: 5m, alertname: HoldfastKeyspaceFull, exp_alerts: []}
      - {eval_time: 15m, alertname: HoldfastKeyspaceFull, exp_alerts: []}

  - name: an S3 store fills up, and fails requests
    interval: 1m
    input_series:
      - {series: 'holdfast_s3_used_bytes{store="default", instance="a"}', values: "50x9 90x30"}
      - {series: 'holdfast_s3_size_bytes{store="default", instance="a"}', values: "100x40"}
      - {series: 'holdfast_s3_requests_total{store="default", status="200", instance="a"}', values: "0+90x40"}
      - {series: 'holdfast_s3_requests_total{store="default", status="503", instance="b"}', values: "0+10x40"}
    alert_rule_test:
      - {eval_time: 24m, alertname: HoldfastS3StoreFull, exp_alerts: []}
      - eval_time: 25m
        alertname: HoldfastS3StoreFull
        exp_alerts:
          - exp_labels: {severity: warning, store: default}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfasts3storefull
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfasts3storefull
              summary: The S3 store default is 90% full
              description: Raise the size of its S3Store, or delete objects and their older versions.
      - eval_time: 20m
        alertname: HoldfastS3Errors
        exp_alerts:
          - exp_labels: {severity: warning, store: default}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfasts3errors
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfasts3errors
              summary: The S3 store default fails 10% of its requests
              description: Run holdfast explain, and read the logs of its servers.

  - name: an S3 store grows in time, and refuses bad requests
    interval: 1m
    input_series:
      - {series: 'holdfast_s3_used_bytes{store="default", instance="a"}', values: "90x30"}
      - {series: 'holdfast_s3_size_bytes{store="default", instance="a"}', values: "100x5 125x24"}
      - {series: 'holdfast_s3_requests_total{store="default", status="200", instance="a"}', values: "0+50x30"}
      - {series: 'holdfast_s3_requests_total{store="default", status="501", instance="a"}', values: "0+50x30"}
    alert_rule_test:
      - {eval_time: 20m, alertname: HoldfastS3StoreFull, exp_alerts: []}
      - {eval_time: 20m, alertname: HoldfastS3Errors, exp_alerts: []}

  - name: a table store fills up, and fails requests
    interval: 1m
    input_series:
      - {series: 'holdfast_service_fill_ratio{kind="tables", name="app.shop"}', values: "0.5x9 0.9x30"}
      - {series: 'holdfast_service_fill_ratio{kind="s3", name="default"}', values: "0.9x40"}
      - {series: 'holdfast_service_requests_total{kind="tables", name="app.shop", code="OK"}', values: "0+90x40"}
      - {series: 'holdfast_service_requests_total{kind="tables", name="app.shop", code="InternalServerError"}', values: "0+10x40"}
    alert_rule_test:
      - {eval_time: 24m, alertname: HoldfastTableStoreFull, exp_alerts: []}
      - eval_time: 25m
        alertname: HoldfastTableStoreFull
        exp_alerts:
          - exp_labels: {severity: warning, name: app.shop}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfasttablestorefull
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfasttablestorefull
              summary: A part of the table store app.shop is 90% full
              description: Raise the size of its TableStore, or delete items, indexes or tables.
      - eval_time: 25m
        alertname: HoldfastTableErrors
        exp_alerts:
          - exp_labels: {severity: warning, name: app.shop}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfasttableerrors
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfasttableerrors
              summary: The table store app.shop fails or throttles 10% of its requests
              description: Run holdfast explain, and read the logs of its servers.

  - name: a table store grows in time, and conditions of its clients fail
    interval: 1m
    input_series:
      - {series: 'holdfast_service_fill_ratio{kind="tables", name="app.shop"}', values: "0.9x5 0.7x34"}
      - {series: 'holdfast_service_fill_ratio{kind="s3", name="default"}', values: "0.9x40"}
      - {series: 'holdfast_service_requests_total{kind="tables", name="app.shop", code="OK"}', values: "0+90x40"}
      - {series: 'holdfast_service_requests_total{kind="tables", name="app.shop", code="ConditionalCheckFailedException"}', values: "0+10x40"}
    alert_rule_test:
      - {eval_time: 20m, alertname: HoldfastTableStoreFull, exp_alerts: []}
      - {eval_time: 20m, alertname: HoldfastTableErrors, exp_alerts: []}

  - name: another replica becomes the leader
    interval: 30s
    input_series:
      - {series: 'holdfast_replica_leads{volume="7a", instance="a"}', values: "1x3 0x20"}
      - {series: 'holdfast_replica_leads{volume="7a", instance="b"}', values: "0x4 1x19"}
      - series: 'holdfast_volume_health{volume="7a", name="pvc-1", claim="shop/orders", state="unavailable"}'
        values: "0x23"
    alert_rule_test:
      - {eval_time: 2m, alertname: HoldfastVolumeWithoutLeader, exp_alerts: []}
      - {eval_time: 3m, alertname: HoldfastVolumeWithoutLeader, exp_alerts: []}
      - {eval_time: 10m, alertname: HoldfastVolumeWithoutLeader, exp_alerts: []}

  - name: a request waits
    interval: 30s
    input_series:
      - {series: 'holdfast_agent_waiting_seconds{volume="7a", instance="10.0.0.1:7732"}', values: "0 20 50 80 110 140"}
      - {series: 'holdfast_volume_replicas_wanted{volume="7a", name="pvc-1", claim="shop/orders"}', values: "3x5"}
    alert_rule_test:
      - {eval_time: 1m30s, alertname: HoldfastRequestsWait, exp_alerts: []}
      - eval_time: 2m
        alertname: HoldfastRequestsWait
        exp_alerts:
          - exp_labels: {severity: critical, volume: 7a, instance: "10.0.0.1:7732"}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastrequestswait
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastrequestswait
              summary: I/O of volume pvc-1 shop/orders has been stalled for 110 s
              description: Run holdfast explain volume, and check the log of the agent at 10.0.0.1:7732.

  - name: requests wait shortly, again and again
    interval: 30s
    input_series:
      - {series: 'holdfast_agent_waiting_seconds{volume="7a", instance="10.0.0.1:7732"}', values: "0 35 5 35 0 40 10 29 29"}
    alert_rule_test:
      - {eval_time: 1m30s, alertname: HoldfastRequestsWait, exp_alerts: []}
      - {eval_time: 2m30s, alertname: HoldfastRequestsWait, exp_alerts: []}
      - {eval_time: 4m, alertname: HoldfastRequestsWait, exp_alerts: []}

  - name: a replica is missing
    interval: 1m
    input_series:
      - {series: 'holdfast_volume_replicas_healthy{volume="7a", name="pvc-1", claim="shop/orders"}', values: "3 2x20"}
      - {series: 'holdfast_volume_replicas_wanted{volume="7a", name="pvc-1", claim="shop/orders"}', values: "3x21"}
    alert_rule_test:
      - {eval_time: 15m, alertname: HoldfastVolumeDegraded, exp_alerts: []}
      - eval_time: 16m
        alertname: HoldfastVolumeDegraded
        exp_alerts:
          - exp_labels: {severity: warning, volume: 7a, name: pvc-1, claim: shop/orders}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastvolumedegraded
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastvolumedegraded
              summary: Volume pvc-1 shop/orders has 2 up-to-date replicas, fewer than desired
              description: >-
                If a storage node stays unavailable for nodeLossTimeout, its replica is recreated on another one with enough
                space.

  - name: a storage node restarts, and its replica catches up
    interval: 1m
    input_series:
      - {series: 'holdfast_volume_replicas_healthy{volume="7a", name="pvc-1", claim="shop/orders"}', values: "3 2x12 3x20"}
      - {series: 'holdfast_volume_replicas_wanted{volume="7a", name="pvc-1", claim="shop/orders"}', values: "3x33"}
    alert_rule_test:
      - {eval_time: 12m, alertname: HoldfastVolumeDegraded, exp_alerts: []}
      - {eval_time: 30m, alertname: HoldfastVolumeDegraded, exp_alerts: []}

  - name: a replica has stopped
    interval: 1m
    input_series:
      - {series: 'holdfast_replica_stopped{volume="7a", instance="10.0.0.1:7702"}', values: "0 1x10"}
      - {series: 'holdfast_replica_stopped{volume="7b", instance="10.0.0.1:7702"}', values: "0x11"}
      - {series: 'holdfast_node_build_info{node="main-main-0", version="0.1.0", instance="10.0.0.1:7702"}', values: "1x11"}
      - {series: 'holdfast_volume_replicas_wanted{volume="7a", name="pvc-1", claim="shop/orders"}', values: "3x11"}
    alert_rule_test:
      - {eval_time: 5m, alertname: HoldfastCopyStopped, exp_alerts: []}
      - eval_time: 6m
        alertname: HoldfastCopyStopped
        exp_alerts:
          - exp_labels: {severity: warning, volume: 7a, instance: "10.0.0.1:7702"}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastcopystopped
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastcopystopped
              summary: The replica of volume pvc-1 shop/orders on main-main-0 has stopped
              description: Run holdfast explain volume to see the cause.

  - name: no replica has stopped for long
    interval: 1m
    input_series:
      - {series: 'holdfast_replica_stopped{volume="7a", instance="10.0.0.1:7702"}', values: "0 1x3 0x10"}
    alert_rule_test:
      - {eval_time: 4m, alertname: HoldfastCopyStopped, exp_alerts: []}
      - {eval_time: 8m, alertname: HoldfastCopyStopped, exp_alerts: []}

  - name: blocks are lost
    interval: 1m
    input_series:
      - {series: 'holdfast_replica_lost_slots{volume="7a", instance="a"}', values: "0 0 2x5"}
      - {series: 'holdfast_replica_lost_slots{volume="7a", instance="b"}', values: "0x7"}
    alert_rule_test:
      - {eval_time: 1m, alertname: HoldfastDataLost, exp_alerts: []}
      - eval_time: 2m
        alertname: HoldfastDataLost
        exp_alerts:
          - exp_labels: {severity: critical, volume: 7a}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastdatalost
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastdatalost
              summary: Volume 7a has lost data
              description: Some blocks exist on no replica, and reading them fails. Restore them from a backup.

  - name: corrupt blocks are repaired
    interval: 1m
    input_series:
      - {series: 'holdfast_replica_lost_slots{volume="7a", instance="a"}', values: "0x7"}
      - {series: 'holdfast_replica_repairing_slots{volume="7a", instance="a"}', values: "0 4 4 0x4"}
    alert_rule_test:
      - {eval_time: 2m, alertname: HoldfastDataLost, exp_alerts: []}
      - {eval_time: 7m, alertname: HoldfastDataLost, exp_alerts: []}

  - name: a disk fails
    interval: 1m
    input_series:
      - {series: 'holdfast_disk_failed{instance="10.0.0.1:7702"}', values: "0 0 1x5"}
      - {series: 'holdfast_disk_failed{instance="10.0.0.2:7702"}', values: "0x7"}
      - {series: 'holdfast_node_build_info{node="main-main-0", version="0.1.0", instance="10.0.0.1:7702"}', values: "1x7"}
    alert_rule_test:
      - {eval_time: 1m, alertname: HoldfastDiskFailed, exp_alerts: []}
      - eval_time: 2m
        alertname: HoldfastDiskFailed
        exp_alerts:
          - exp_labels: {severity: critical, instance: "10.0.0.1:7702"}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastdiskfailed
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastdiskfailed
              summary: The disk of main-main-0 has failed
              description: A quorum may need its replicas. Keep the disk until holdfast explain node advises to replace it.

  - name: a storage node without a failed disk does not answer
    interval: 1m
    input_series:
      - {series: 'holdfast_disk_failed{instance="10.0.0.1:7702"}', values: "0 0 stale"}
    alert_rule_test:
      - {eval_time: 1m, alertname: HoldfastDiskFailed, exp_alerts: []}
      - {eval_time: 5m, alertname: HoldfastDiskFailed, exp_alerts: []}

  - name: a disk returns a corrupt block
    interval: 1m
    input_series:
      - {series: 'holdfast_disk_corrupt_blocks_total{instance="10.0.0.1:7702"}', values: "0x10 1x80"}
      - {series: 'holdfast_disk_corrupt_log_segments_total{instance="10.0.0.1:7702"}', values: "0x91"}
    alert_rule_test:
      - {eval_time: 10m, alertname: HoldfastDiskCorruption, exp_alerts: []}
      - eval_time: 11m
        alertname: HoldfastDiskCorruption
        exp_alerts:
          - exp_labels: {severity: warning, instance: "10.0.0.1:7702"}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastdiskcorruption
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastdiskcorruption
              summary: The disk of 10.0.0.1:7702 returned corrupt data
              description: >-
                Corrupt blocks are repaired from other replicas or from memory. Replace the disk if this happens again.
      # An hour later, the alert is over.
      - {eval_time: 80m, alertname: HoldfastDiskCorruption, exp_alerts: []}

  - name: a storage node with an earlier corruption restarts
    interval: 1m
    input_series:
      - {series: 'holdfast_disk_corrupt_blocks_total{instance="10.0.0.1:7702"}', values: "3x10 0x20"}
      - {series: 'holdfast_disk_corrupt_log_segments_total{instance="10.0.0.1:7702"}', values: "1x10 0x20"}
    alert_rule_test:
      - {eval_time: 10m, alertname: HoldfastDiskCorruption, exp_alerts: []}
      - {eval_time: 12m, alertname: HoldfastDiskCorruption, exp_alerts: []}

  - name: a disk becomes full
    interval: 1m
    input_series:
      - {series: 'holdfast_disk_used_bytes{instance="10.0.0.1:7702"}', values: "70 85x20"}
      - {series: 'holdfast_disk_reserved_bytes{instance="10.0.0.1:7702"}', values: "5x21"}
      - {series: 'holdfast_disk_capacity_bytes{instance="10.0.0.1:7702"}', values: "100x21"}
      - {series: 'holdfast_node_build_info{node="main-main-0", version="0.1.0", instance="10.0.0.1:7702"}', values: "1x21"}
    alert_rule_test:
      - {eval_time: 15m, alertname: HoldfastDiskFull, exp_alerts: []}
      - eval_time: 16m
        alertname: HoldfastDiskFull
        exp_alerts:
          - exp_labels: {severity: warning, instance: "10.0.0.1:7702"}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastdiskfull
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastdiskfull
              summary: The disk of main-main-0 is 90% full
              description: Add storage nodes, or delete volumes.

  - name: a disk has enough space
    interval: 1m
    input_series:
      - {series: 'holdfast_disk_used_bytes{instance="10.0.0.1:7702"}', values: "80x21"}
      - {series: 'holdfast_disk_reserved_bytes{instance="10.0.0.1:7702"}', values: "5x21"}
      - {series: 'holdfast_disk_capacity_bytes{instance="10.0.0.1:7702"}', values: "100x21"}
    alert_rule_test:
      - {eval_time: 20m, alertname: HoldfastDiskFull, exp_alerts: []}

  - name: the metadata plane of one of two clusters has no leader
    interval: 1m
    input_series:
      - {series: 'holdfast_metadata_leads{instance="a", namespace="one"}', values: "1 0x10"}
      - {series: 'holdfast_metadata_leads{instance="b", namespace="one"}', values: "0x11"}
      - {series: 'holdfast_metadata_leads{instance="c", namespace="two"}', values: "1x11"}
    alert_rule_test:
      - {eval_time: 5m, alertname: HoldfastMetadataWithoutLeader, exp_alerts: []}
      - eval_time: 6m
        alertname: HoldfastMetadataWithoutLeader
        exp_alerts:
          - exp_labels: {severity: warning, namespace: one}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastmetadatawithoutleader
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastmetadatawithoutleader
              summary: The metadata plane has no leader
              description: >-
                Volumes stay available, but none can be created, deleted or resized. Start the storage nodes that are
                missing.

  - name: another storage node leads the metadata plane
    interval: 1m
    input_series:
      - {series: 'holdfast_metadata_leads{instance="a", namespace="one"}', values: "1 0x10"}
      - {series: 'holdfast_metadata_leads{instance="b", namespace="one"}', values: "0x2 1x9"}
    alert_rule_test:
      - {eval_time: 2m, alertname: HoldfastMetadataWithoutLeader, exp_alerts: []}
      - {eval_time: 10m, alertname: HoldfastMetadataWithoutLeader, exp_alerts: []}

  - name: reconciliation fails every 30 s
    interval: 1m
    input_series:
      - {series: 'holdfast_operator_reconcile_errors_total{kind="Volume", instance="a"}', values: "0+2x40"}
      - {series: 'holdfast_operator_reconcile_errors_total{kind="StorageCluster", instance="a"}', values: "0x41"}
    alert_rule_test:
      - {eval_time: 20m, alertname: HoldfastOperatorErrors, exp_alerts: []}
      - eval_time: 21m
        alertname: HoldfastOperatorErrors
        exp_alerts:
          - exp_labels: {severity: warning, kind: Volume, instance: a}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastoperatorerrors
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastoperatorerrors
              summary: Operator reconciliation is failing
              description: >-
                Check the log of the operator. Volumes stay available, but changes to clusters and volumes are delayed.

  - name: some reconciles fail while a storage node restarts
    interval: 1m
    input_series:
      - {series: 'holdfast_operator_reconcile_errors_total{kind="Volume", instance="a"}', values: "0 4 8 12 14 15x60"}
    alert_rule_test:
      - {eval_time: 15m, alertname: HoldfastOperatorErrors, exp_alerts: []}
      - {eval_time: 40m, alertname: HoldfastOperatorErrors, exp_alerts: []}

  - name: the active operator ends, and the other one stays on standby
    interval: 1m
    input_series:
      - {series: 'holdfast_operator_leading{instance="a"}', values: "1 stale"}
      - {series: 'holdfast_operator_leading{instance="b"}', values: "0x20"}
    alert_rule_test:
      - {eval_time: 15m, alertname: HoldfastOperatorAway, exp_alerts: []}
      - eval_time: 16m
        alertname: HoldfastOperatorAway
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastoperatoraway
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastoperatoraway
              summary: No operator is active
              description: >-
                Volumes stay available, but changes to clusters and volumes are not carried out. Check the pods of the
                Deployment holdfast-operator.

  - name: the operator on standby becomes active
    interval: 1m
    input_series:
      - {series: 'holdfast_operator_leading{instance="a"}', values: "1 stale"}
      - {series: 'holdfast_operator_leading{instance="b"}', values: "0x3 1x40"}
    alert_rule_test:
      - {eval_time: 3m, alertname: HoldfastOperatorAway, exp_alerts: []}
      - {eval_time: 30m, alertname: HoldfastOperatorAway, exp_alerts: []}

  - name: one claim misses its backups
    interval: 1m
    input_series:
      - {series: 'holdfast_backup_overdue{claim="shop/data", schedule="nightly"}', values: "0x4 1x20"}
      - {series: 'holdfast_backup_overdue{claim="shop/logs", schedule="nightly"}', values: "0x25"}
    alert_rule_test:
      - {eval_time: 5m, alertname: HoldfastBackupOld, exp_alerts: []}
      - eval_time: 6m
        alertname: HoldfastBackupOld
        exp_alerts:
          - exp_labels: {severity: critical, claim: shop/data, schedule: nightly}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastbackupold
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastbackupold
              summary: The claim shop/data has missed two backups of the schedule nightly
              description: Run kubectl get volumebackups --output wide in its namespace to see the cause.

  - name: one store stays away, and the mover of another restarts
    interval: 1m
    input_series:
      - {series: 'holdfast_backup_store_ready{store="s3"}', values: "1 0x30"}
      - {series: 'holdfast_backup_store_ready{store="nfs"}', values: "1 0x3 1x30"}
    alert_rule_test:
      - {eval_time: 15m, alertname: HoldfastBackupStoreUnusable, exp_alerts: []}
      - eval_time: 16m
        alertname: HoldfastBackupStoreUnusable
        exp_alerts:
          - exp_labels: {severity: warning, store: s3}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastbackupstoreunusable
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastbackupstoreunusable
              summary: The BackupStore s3 cannot be used
              description: No backups are made or restored. Run kubectl get backupstores --output wide to see the cause.

  - name: one store has lost data
    interval: 1m
    input_series:
      - {series: 'holdfast_backup_store_degraded{store="s3"}', values: "0 1x30"}
      - {series: 'holdfast_backup_store_degraded{store="nfs"}', values: "0x30"}
    alert_rule_test:
      - {eval_time: 15m, alertname: HoldfastBackupStoreDegraded, exp_alerts: []}
      - eval_time: 16m
        alertname: HoldfastBackupStoreDegraded
        exp_alerts:
          - exp_labels: {severity: warning, store: s3}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastbackupstoredegraded
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastbackupstoredegraded
              summary: The BackupStore s3 has damaged backups, or its daily check fails
              description: Run kubectl describe backupstore to see which.

  - name: the primary of one mirror dies
    interval: 1m
    input_series:
      - {series: 'holdfast_mirror_lag_seconds{mirror="shop/db"}', values: "0+60x30"}
      - {series: 'holdfast_mirror_interval_seconds{mirror="shop/db"}', values: "300x30"}
      - {series: 'holdfast_mirror_lag_seconds{mirror="shop/files"}', values: "0+60x30"}
      - {series: 'holdfast_mirror_interval_seconds{mirror="shop/files"}', values: "3600x30"}
    alert_rule_test:
      - {eval_time: 16m, alertname: HoldfastMirrorBehind, exp_alerts: []}
      - eval_time: 17m
        alertname: HoldfastMirrorBehind
        exp_alerts:
          - exp_labels: {severity: critical, mirror: shop/db}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastmirrorbehind
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastmirrorbehind
              summary: This site has had no new point of the mirror shop/db for three intervals
              description: Run kubectl holdfast explain mirror shop/db at both sites to see the cause.

  - name: a standby follows its primary
    interval: 1m
    input_series:
      - {series: 'holdfast_mirror_lag_seconds{mirror="shop/db"}', values: "60+60x5 120+60x4 120+60x4 120+60x4"}
      - {series: 'holdfast_mirror_interval_seconds{mirror="shop/db"}', values: "300x20"}
      - {series: 'holdfast_mirror_diverged{mirror="shop/db"}', values: "0x20"}
    alert_rule_test:
      - {eval_time: 20m, alertname: HoldfastMirrorBehind, exp_alerts: []}
      - {eval_time: 20m, alertname: HoldfastMirrorDiverged, exp_alerts: []}

  - name: one mirror diverges, and follows again
    interval: 1m
    input_series:
      - {series: 'holdfast_mirror_diverged{mirror="shop/db"}', values: "0x4 1x4 0x10"}
    alert_rule_test:
      - {eval_time: 4m, alertname: HoldfastMirrorDiverged, exp_alerts: []}
      - {eval_time: 12m, alertname: HoldfastMirrorDiverged, exp_alerts: []}
      - eval_time: 6m
        alertname: HoldfastMirrorDiverged
        exp_alerts:
          - exp_labels: {severity: critical, mirror: shop/db}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastmirrordiverged
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastmirrordiverged
              summary: This site has writes that the primary of the mirror shop/db lacks
              description: Run kubectl holdfast explain mirror shop/db to see where they are kept, and how to go on.

  - name: one restore test fails
    interval: 1m
    input_series:
      - {series: 'holdfast_backup_restore_test_failed{claim="shop/data", schedule="nightly"}', values: "0x4 1x20"}
      - {series: 'holdfast_backup_restore_test_failed{claim="shop/logs", schedule="nightly"}', values: "0x25"}
    alert_rule_test:
      - {eval_time: 4m, alertname: HoldfastRestoreTestFailed, exp_alerts: []}
      - eval_time: 5m
        alertname: HoldfastRestoreTestFailed
        exp_alerts:
          - exp_labels: {severity: critical, claim: shop/data, schedule: nightly}
            exp_annotations:
              runbook: docs/operations/monitoring.md#holdfastrestoretestfailed
              runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastrestoretestfailed
              summary: The last restore test of the claim shop/data has failed
              description: Run kubectl describe volumebackupschedule nightly in its namespace to see the cause.

  - name: backups are made and tested, and a mover restarts
    interval: 1m
    input_series:
      - {series: 'holdfast_backup_overdue{claim="shop/data", schedule="nightly"}', values: "0x40"}
      - {series: 'holdfast_backup_restore_test_failed{claim="shop/data", schedule="nightly"}', values: "0x40"}
      - {series: 'holdfast_backup_store_ready{store="s3"}', values: "1x14 0x5 1x20"}
      - {series: 'holdfast_backup_store_degraded{store="s3"}', values: "0x14 1x5 0x20"}
    alert_rule_test:
      - {eval_time: 20m, alertname: HoldfastBackupOld, exp_alerts: []}
      - {eval_time: 20m, alertname: HoldfastRestoreTestFailed, exp_alerts: []}
      - {eval_time: 20m, alertname: HoldfastBackupStoreUnusable, exp_alerts: []}
      - {eval_time: 20m, alertname: HoldfastBackupStoreDegraded, exp_alerts: []}
