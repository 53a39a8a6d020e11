# Alert rules for nodes that are scraped as job "flotilla". With several clusters, give the targets of each a label.
# Each runbook_url leads to the manual that every node serves. Replace localhost:7480 by a node's HTTP address that your browser
# reaches, or read the same entry with: flotilla explain ALERT
groups:
  - name: flotilla
    rules:
      - alert: FlotillaNodeDown
        expr: up{job="flotilla"} == 0 or flotilla_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The node does not answer, or its log takes no commits. Read its log.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#node_down
      # A pod that is pending or deleted is no target, so "up" is absent and not 0. The controller, or else the last hour, shows that
      # there should be nodes.
      - alert: FlotillaNodesMissing
        expr: >-
          count by (namespace, release) (up{job="flotilla-controller"} or last_over_time(up{job="flotilla"}[1h]))
          unless on (namespace, release) up{job="flotilla"}
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: Prometheus finds no node of the cluster. Look for pods that are pending or deleted.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#flotillanodesmissing
      - alert: FlotillaNoLeader
        expr: flotilla_leaderless_groups > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Groups at this node know no leader. Start the nodes that are down, or if they are gone for good, run flotilla cluster recover.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#group_leaderless
      - alert: FlotillaReplicasShort
        expr: max without (instance) (flotilla_short_groups) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Groups are under-replicated. Start or replace the missing node.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#group_short
      - alert: FlotillaReplicaBehind
        expr: flotilla_behind_replicas > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: Replicas at this node do not catch up. Check its disk, its network and --snapshot-rate.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#replica_lagging
      - alert: FlotillaReplicaOutOfService
        expr: flotilla_quarantined_groups > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A replica is out of service and was not repaired. The log of the node says why.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#replica_out_of_service
      - alert: FlotillaPanic
        expr: increase(flotilla_panics_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: A bug has made work for a keyspace fail. Status names the keyspace, and the log of the node has the stack.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#panic
      - alert: FlotillaDamageFound
        expr: sum without (part) (increase(flotilla_scrub_damaged_total[6h])) > 0
        labels: {severity: warning}
        annotations:
          summary: Stored data was found damaged. Check the disk.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#flotilladamagefound
      - alert: FlotillaScrubFails
        expr: increase(flotilla_scrub_failed_total[6h]) > 0 and increase(flotilla_scrub_passes_total[6h]) == 0
        labels: {severity: warning}
        annotations:
          summary: The node cannot read all its files, so damage goes unnoticed. Its log names the file. Check the disk.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#flotillascrubfails
      - alert: FlotillaReplicaDiverged
        expr: flotilla_diverged_replicas > 0
        labels: {severity: warning}
        annotations:
          summary: A replica differed from its group and may have given wrong answers. Find the cause with the files in diverged/, then remove them.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#replica_diverged
      - alert: FlotillaReplicaOutvoted
        expr: flotilla_outvoted_replicas > 0
        labels: {severity: critical}
        annotations:
          summary: A replica differs from its group and still serves, because it cannot safely be discarded. The node's log says why.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#replica_outvoted
      - alert: FlotillaReplicasDisagree
        expr: max without (instance) (flotilla_disputed_groups) > 0
        labels: {severity: critical}
        annotations:
          summary: The replicas of a group differ and no majority agrees; flotilla status names it. Start missing members, or choose a replica to keep.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#replicas_disagree
      - alert: FlotillaDiskLow
        expr: flotilla_disk_free_bytes < 2^30 + sum without (kind) (flotilla_disk_used_bytes{kind="snapshots"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: New snapshots would leave less than 1 GiB free. Free disk space.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#disk_low
      - alert: FlotillaSlowDisk
        expr: histogram_quantile(0.99, rate(flotilla_log_sync_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: One log sync in a hundred takes over 250 ms. Give the node a disk of its own.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#disk_slow
      - alert: FlotillaSlowCommits
        expr: histogram_quantile(0.99, rate(flotilla_commit_seconds_bucket[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: One write in a hundred takes over a second. Check disks, network and load.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#flotillaslowcommits
      - alert: FlotillaUnknownOutcomes
        expr: sum without (outcome) (rate(flotilla_proposals_total{outcome="unknown"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Writes keep ending without a known outcome. Look for timeouts and elections.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#flotillaunknownoutcomes
      - alert: FlotillaFrequentElections
        expr: delta(flotilla_epoch[15m]) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Group 0 keeps changing its leader. Check the network, or raise the election timeout.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#flotillafrequentelections
      # The time of the scrape counts, because a short certificate may have been renewed since.
      - alert: FlotillaCertificateEnding
        expr: flotilla_certificate_warning_seconds < timestamp(flotilla_certificate_warning_seconds)
        labels: {severity: warning}
        annotations:
          summary: The certificate of the node or its CA is overdue for renewal. Renew it.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#certificate_expiring
      - alert: FlotillaCertificateEndingNow
        expr: flotilla_certificate_critical_seconds < timestamp(flotilla_certificate_critical_seconds)
        labels: {severity: critical}
        annotations:
          summary: Soon the node can no longer connect. Renew its certificate or CA.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#certificate_expiring
      - alert: FlotillaClientCertificateEnding
        expr: max without (instance) (flotilla_client_certificates_ending) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A client certificate in use expires soon; flotilla status says which. Renew it, and have the client reconnect.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#client_certificate
      - alert: FlotillaKeyspaceFilling
        expr: max without (instance) (flotilla_keyspace_quota_used_ratio) >= 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Keyspace {{ $labels.keyspace }} uses 80% of its quota or more. Compact it, or raise the quota.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#keyspace_filling
      - alert: FlotillaKeyspaceFull
        expr: max without (instance) (flotilla_keyspace_alarm) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Keyspace {{ $labels.keyspace }} takes no puts. Delete keys and compact, or raise the quota.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#keyspace_full
      - alert: FlotillaKeyspaceGrowthRefused
        expr: max without (instance) (flotilla_keyspaces_growth_refused) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Disks are nearly full, so a keyspace takes no puts; flotilla status names both. Free disk space, or delete keys and compact.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#growth_refused
      - alert: FlotillaMemoryBudgetFull
        expr: flotilla_memory_budget_full > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The node refuses clients because other keyspaces hold its memory budget. Have those close watches and connections, or raise --memory.
          description: >-
            The largest consumers:{{ range printf "topk(3, flotilla_keyspace_memory_bytes{instance=%q})" $labels.instance | query }}
            {{ .Labels.keyspace }} ({{ .Value | humanize1024 }}B){{ end }}
          runbook_url: http://localhost:7480/docs/troubleshooting.md#memory_full
      - alert: FlotillaLeasesOverflow
        expr: flotilla_keyspace_leases_overflow > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Keyspace {{ $labels.keyspace }} has so many leases that some may expire late. Look for a leak, or raise --memory.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#leases_overflow
      - alert: FlotillaBackupBehind
        expr: flotilla_backup_behind_seconds > 300 unless flotilla_backup_late_keyspaces == 0
        labels: {severity: warning}
        annotations:
          summary: The backup lacks changes that are five minutes old; flotilla status names the keyspaces. Check the connection to the bucket.
          description: >-
            The keyspaces that are most behind:{{ range printf "topk(3, flotilla_keyspace_backup_behind_seconds{instance=%q} > 300)" $labels.instance | query }}
            {{ .Labels.keyspace }}{{ end }}
          runbook_url: http://localhost:7480/docs/troubleshooting.md#backup_behind
      - alert: FlotillaBackupFailing
        expr: flotilla_backup_failing > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Some work of the node for the backup keeps failing; flotilla status says why.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#backup_failing
      - alert: FlotillaBackupUnguarded
        expr: flotilla_backup_unguarded > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The backup's heartbeat cannot be stored, so a clone of the cluster could take the backup over; flotilla status says why.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#backup_unguarded
      - alert: FlotillaBackupLostObjects
        expr: flotilla_backup_incomplete > 0 or increase(flotilla_backup_losses_total[6h]) > 0
        labels: {severity: warning}
        annotations:
          summary: The bucket has lost objects. The nodes ship the newest state again, but earlier moments may be gone. Find what deletes them.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#backup_incomplete
      - alert: FlotillaLinkBehind
        expr: flotilla_keyspace_link_lag_seconds > 30
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Keyspace {{ $labels.keyspace }} lags behind the source that it follows, so promoting it would lose writes; flotilla status says why.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#link_behind
      - alert: FlotillaLinkFailing
        expr: flotilla_keyspace_link_problem{problem!~"link_behind|link_diverged|source_disarmed|source_still_fenced"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The link between keyspace {{ $labels.keyspace }} and its source has the problem {{ $labels.problem }}; flotilla status gives the next step.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#flotillalinkfailing
      - alert: FlotillaStandbyUnmet
        expr: flotilla_standby_problems > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The cluster is not the standby that it is declared to be, so a failover would lack something; flotilla status says what.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#standby_incomplete
      - alert: FlotillaLinkDiverged
        expr: flotilla_keyspace_link_problem{problem="link_diverged"} > 0
        labels: {severity: critical}
        annotations:
          summary: Keyspace {{ $labels.keyspace }} differs from its source, and serves no clients. Move them back to the source.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#link_diverged
      - alert: FlotillaSourceDisarmed
        expr: flotilla_keyspace_link_problem{problem="source_disarmed"} > 0
        labels: {severity: critical}
        annotations:
          summary: The fence of the former source of keyspace {{ $labels.keyspace }} was lifted; flotilla status says whether it stands again.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#source_disarmed
      - alert: FlotillaSourceStillFenced
        expr: flotilla_keyspace_link_problem{problem="source_still_fenced"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: An aborted switch of keyspace {{ $labels.keyspace }} may have left its source read-only, and the node cannot lift the alarm there.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#source_still_fenced
      - alert: FlotillaLimitNear
        expr: max without (instance) (flotilla_limit_used_ratio) >= 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 80% or more of a fixed limit is used; flotilla status names it and the next step.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#limit_near
      - alert: FlotillaUpgradePending
        expr: max without (instance) (flotilla_upgrade_top_level - flotilla_upgrade_level) > 0
        for: 14d
        labels: {severity: warning}
        annotations:
          summary: An upgrade has not been finalized for two weeks, so new features are refused. See flotilla cluster upgrade.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#upgrade_pending
      # Every other finding of flotilla status. The first three matchers leave out what a rule above reports. The last one leaves out
      # what an operator has chosen, or is normal.
      - alert: FlotillaFinding
        expr: >-
          max without (instance) (flotilla_findings{
          code!~"node_(down|failed)|group_(leaderless|short)|rebuilding|panic|replica_(lagging|out_of_service|outvoted|diverged)|replicas_disagree",
          code!~"disk_(low|slow)|growth_refused|memory_full|keyspace_(full|filling)|leases_overflow|limit_near|certificate_expiring|client_certificate|upgrade_pending",
          code!~"backup_(failing|incomplete|behind|unguarded)|link_(behind|diverged|quota|stalled|voters)|source_.*|standby_.*",
          code!~"keyspace_suspended|maintenance|replacement_off|checks_off|versions|no_report"}) > 0
        for: 5m
        labels:
          severity: '{{ if eq $labels.level "warning" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: The cluster has the finding {{ $labels.code }}; flotilla status gives the next step.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#flotillafinding
  # The controller of the Keyspace resource, as the Helm chart's PodMonitors label it. In a cluster without one, these rules never fire.
  - name: flotilla-controller
    rules:
      - alert: FlotillaControllerDown
        expr: >-
          count by (namespace, release) (flotilla_up{controller="expected"} or up{job="flotilla-controller"})
          unless on (namespace, release) leader_election_master_status{job="flotilla-controller"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: No controller is the leader, so no Keyspace resource is served and no certificate is renewed. Look at its pods.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#flotillacontrollerdown
      - alert: FlotillaControllerPollFailing
        expr: time() - max by (namespace, release) (flotilla_controller_last_poll_timestamp_seconds) > 120
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The controller cannot read the cluster, its records or its files, so resources are not kept up. Its log says why.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#flotillacontrollerpollfailing
      - alert: FlotillaControllerForbidden
        expr: max by (namespace, release, resource_namespace) (flotilla_controller_namespace_forbidden) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The controller has no rights in a namespace that it is to serve. If that was deleted, take it off controller.watchNamespaces.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#flotillacontrollerforbidden
      - alert: FlotillaResourceNotReady
        expr: max by (namespace, release, resource_namespace, resource) (flotilla_controller_resource_ready) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A Keyspace resource is not Ready; kubectl describe says why.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#flotillaresourcenotready
      - alert: FlotillaResourceCertificateEnding
        expr: max by (namespace, release, resource_namespace, resource) (flotilla_controller_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: A certificate of a Keyspace resource was not renewed, and expires within a week; kubectl describe says why.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#flotillaresourcecertificateending
      - alert: FlotillaResourceMissing
        expr: max by (namespace, release, resource_namespace, resource) (flotilla_controller_record_without_resource) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A Keyspace resource is gone without a deletion that the controller saw, so its certificates still work. Bring it back, or revoke them.
          runbook_url: http://localhost:7480/docs/troubleshooting.md#flotillaresourcemissing
