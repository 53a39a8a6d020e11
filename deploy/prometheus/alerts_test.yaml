# For `promtool test rules`. In each test the instance "bad" must raise the alert and the instance "good" must not.
rule_files: [alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{instance="bad",job="flotilla"}', values: 0+0x30}
      - {series: 'up{instance="good",job="flotilla"}', values: 1+0x29 0}
      - {series: 'flotilla_up{instance="good"}', values: 1+0x30}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaNodeDown",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'up{release="vanished",instance="a",job="flotilla"}', values: 1+0x20 stale}
      - {series: 'up{release="pending",job="flotilla-controller"}', values: 1+0x30}
      - {series: 'up{release="down",instance="a",job="flotilla"}', values: 0+0x30}
      - {series: 'up{release="good",job="flotilla-controller"}', values: 1+0x30}
      - {series: 'up{release="good",instance="a",job="flotilla"}', values: 1+0x30}
      - {series: 'up{release="good",instance="b",job="flotilla"}', values: 1+0x20 stale}
    promql_expr_test:
      - expr: count by (release) (ALERTS{alertname="FlotillaNodesMissing",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{release="vanished"}', value: 1}, {labels: '{release="pending"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_leaderless_groups{instance="bad"}', values: 2+0x30}
      - {series: 'flotilla_leaderless_groups{instance="good"}', values: 0+0x29 2}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaNoLeader",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      # A finding raises one alert, even if the node that reports it changes.
      - {series: 'flotilla_findings{instance="a",code="protection_missing",level="warning"}', values: 1+0x27 0+0x2}
      - {series: 'flotilla_findings{instance="b",code="protection_missing",level="warning"}', values: 0+0x27 1+0x2}
      - {series: 'flotilla_findings{instance="a",code="link_suspended",level="warning"}', values: 1+0x30}
      - {series: 'flotilla_findings{instance="a",code="replaced_kept",level="warning"}', values: 1+0x30}
      - {series: 'flotilla_findings{instance="a",code="low_redundancy",level="warning"}', values: 2+0x30}
      - {series: 'flotilla_findings{instance="a",code="not_counted",level="warning"}', values: 1+0x30}
      - {series: 'flotilla_findings{instance="a",code="group_stuck",level="outage"}', values: 1+0x30}
      # These are absent, brief, chosen, and reported by another rule.
      - {series: 'flotilla_findings{instance="a",code="zone_at_risk",level="warning"}', values: 0+0x30}
      - {series: 'flotilla_findings{instance="a",code="link_down",level="fault"}', values: 0+0x27 1+0x2}
      - {series: 'flotilla_findings{instance="a",code="maintenance",level="warning"}', values: 1+0x30}
      - {series: 'flotilla_findings{instance="a",code="node_down",level="fault"}', values: 1+0x30}
    promql_expr_test:
      - expr: count by (code, severity) (ALERTS{alertname="FlotillaFinding",alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{code="protection_missing",severity="warning"}', value: 1}
          - {labels: '{code="link_suspended",severity="warning"}', value: 1}
          - {labels: '{code="replaced_kept",severity="warning"}', value: 1}
          - {labels: '{code="low_redundancy",severity="warning"}', value: 1}
          - {labels: '{code="not_counted",severity="warning"}', value: 1}
          - {labels: '{code="group_stuck",severity="critical"}', value: 1}
  - interval: 1m
    input_series:
      - {series: 'flotilla_behind_replicas{instance="bad"}', values: 1+0x30}
      - {series: 'flotilla_behind_replicas{instance="good"}', values: 0+0x30}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaReplicaBehind",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_short_groups{instance="bad",cluster="bad"}', values: 3+0x30}
      - {series: 'flotilla_short_groups{instance="good",cluster="good"}', values: 0+0x30}
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="FlotillaReplicasShort",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{cluster="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_panics_total{instance="bad"}', values: 0+0x9 1+0x20}
      - {series: 'flotilla_panics_total{instance="good"}', values: 1+0x30}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaPanic",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_quarantined_groups{instance="bad"}', values: 1+0x30}
      - {series: 'flotilla_quarantined_groups{instance="good"}', values: 0+0x27 1+0x2}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaReplicaOutOfService",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_scrub_damaged_total{instance="bad",part="log"}', values: 0+0x9 1+0x20}
      - {series: 'flotilla_scrub_damaged_total{instance="good",part="log"}', values: 1+0x30}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaDamageFound",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_scrub_failed_total{instance="bad"}', values: 0+0x9 1+0x20}
      - {series: 'flotilla_scrub_passes_total{instance="bad"}', values: 3+0x30}
      - {series: 'flotilla_scrub_failed_total{instance="good"}', values: 0+0x9 1+0x20}
      - {series: 'flotilla_scrub_passes_total{instance="good"}', values: 3+0x19 4+0x10}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaScrubFails",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_diverged_replicas{instance="bad"}', values: 0+0x9 1+0x20}
      - {series: 'flotilla_diverged_replicas{instance="good"}', values: 1+0x9 0+0x20}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaReplicaDiverged",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_outvoted_replicas{instance="bad"}', values: 0+0x9 1+0x20}
      - {series: 'flotilla_outvoted_replicas{instance="good"}', values: 1+0x9 0+0x20}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaReplicaOutvoted",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_disputed_groups{cluster="bad",instance="1"}', values: 1+0x30}
      - {series: 'flotilla_disputed_groups{cluster="bad",instance="2"}', values: 1+0x30}
      - {series: 'flotilla_disputed_groups{cluster="good",instance="3"}', values: 0+0x30}
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="FlotillaReplicasDisagree",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{cluster="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_disk_free_bytes{instance="bad"}', values: 3e9+0x30}
      - {series: 'flotilla_disk_used_bytes{instance="bad",kind="snapshots"}', values: 2e9+0x30}
      - {series: 'flotilla_disk_free_bytes{instance="good"}', values: 3e9+0x30}
      - {series: 'flotilla_disk_used_bytes{instance="good",kind="snapshots"}', values: 1e9+0x30}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaDiskLow",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_log_sync_seconds_bucket{instance="bad",le="0.1"}', values: 0+900x30}
      - {series: 'flotilla_log_sync_seconds_bucket{instance="bad",le="2"}', values: 0+1000x30}
      - {series: 'flotilla_log_sync_seconds_bucket{instance="bad",le="+Inf"}', values: 0+1000x30}
      - {series: 'flotilla_log_sync_seconds_bucket{instance="good",le="0.1"}', values: 0+995x30}
      - {series: 'flotilla_log_sync_seconds_bucket{instance="good",le="2"}', values: 0+1000x30}
      - {series: 'flotilla_log_sync_seconds_bucket{instance="good",le="+Inf"}', values: 0+1000x30}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaSlowDisk",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_commit_seconds_bucket{instance="bad",le="0.1"}', values: 0+900x30}
      - {series: 'flotilla_commit_seconds_bucket{instance="bad",le="2"}', values: 0+1000x30}
      - {series: 'flotilla_commit_seconds_bucket{instance="bad",le="+Inf"}', values: 0+1000x30}
      - {series: 'flotilla_commit_seconds_bucket{instance="good",le="0.1"}', values: 0+995x30}
      - {series: 'flotilla_commit_seconds_bucket{instance="good",le="2"}', values: 0+1000x30}
      - {series: 'flotilla_commit_seconds_bucket{instance="good",le="+Inf"}', values: 0+1000x30}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaSlowCommits",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_proposals_total{instance="bad",outcome="unknown"}', values: 0+1x30}
      - {series: 'flotilla_proposals_total{instance="good",outcome="unknown"}', values: 0+0x26 9+0x3}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaUnknownOutcomes",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_epoch{instance="bad"}', values: 1+1x30}
      - {series: 'flotilla_epoch{instance="good"}', values: 1+0x20 2 3 4+0x7}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaFrequentElections",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_certificate_expiry_seconds{instance="bad"}', values: 1900+0x30}
      - {series: 'flotilla_certificate_warning_seconds{instance="bad"}', values: 1500+0x30}
      - {series: 'flotilla_certificate_critical_seconds{instance="bad"}', values: 1700+0x30}
      # Each scrape finds a certificate that is renewed before the next one.
      - {series: 'flotilla_certificate_expiry_seconds{instance="renewed"}', values: 65+60x30}
      - {series: 'flotilla_certificate_warning_seconds{instance="renewed"}', values: 20+60x30}
      - {series: 'flotilla_certificate_critical_seconds{instance="renewed"}', values: 42+60x30}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname=~"FlotillaCertificateEnding.*",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 2}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_client_certificates_ending{cluster="bad",instance="1"}', values: 1+0x30}
      - {series: 'flotilla_client_certificates_ending{cluster="bad",instance="2"}', values: 2+0x30}
      - {series: 'flotilla_client_certificates_ending{cluster="renewed",instance="3"}', values: 1+0x20 0+0x9}
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="FlotillaClientCertificateEnding",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{cluster="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_keyspace_quota_used_ratio{keyspace="a",cluster="bad",instance="1"}', values: 0.9+0x30}
      - {series: 'flotilla_keyspace_quota_used_ratio{keyspace="a",cluster="bad",instance="2"}', values: 0.9+0x30}
      - {series: 'flotilla_keyspace_quota_used_ratio{keyspace="a",cluster="good",instance="3"}', values: 0.7+0x30}
      - {series: 'flotilla_keyspace_alarm{keyspace="a",cluster="bad",instance="1"}', values: 1+0x30}
      - {series: 'flotilla_keyspace_alarm{keyspace="a",cluster="good",instance="3"}', values: 0+0x30}
      - {series: 'flotilla_keyspaces_growth_refused{cluster="bad",instance="1"}', values: 1+0x30}
      - {series: 'flotilla_keyspaces_growth_refused{cluster="good",instance="3"}', values: 0+0x30}
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname=~"FlotillaKeyspace(Filling|Full|GrowthRefused)",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{cluster="bad"}', value: 3}]
    alert_rule_test:
      - alertname: FlotillaKeyspaceFull
        eval_time: 30m
        exp_alerts:
          - exp_labels: {cluster: bad, keyspace: a, severity: critical}
            exp_annotations:
              summary: Keyspace a takes no puts. Delete keys and compact, or raise the quota.
              runbook_url: http://localhost:7480/docs/troubleshooting.md#keyspace_full
  - interval: 1m
    input_series:
      - {series: 'flotilla_backup_behind_seconds{instance="bad"}', values: 0+60x30}
      - {series: 'flotilla_backup_behind_seconds{instance="good"}', values: 5+0x30}
      - {series: 'flotilla_backup_behind_seconds{instance="first"}', values: 0+0x20 60+60x9}
      - {series: 'flotilla_backup_late_keyspaces{instance="first"}', values: 0+0x30}
      - {series: 'flotilla_backup_losses_total{instance="bad"}', values: 0+0x10 2+0x19}
      - {series: 'flotilla_backup_losses_total{instance="good"}', values: 0+0x30}
      - {series: 'flotilla_backup_failing{instance="bad"}', values: 1+0x30}
      - {series: 'flotilla_backup_failing{instance="good"}', values: 0+0x25 1+0x4}
      - {series: 'flotilla_backup_unguarded{instance="bad"}', values: 1+0x30}
      - {series: 'flotilla_backup_unguarded{instance="good"}', values: 0+0x25 1+0x4}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname=~"FlotillaBackup(Behind|Failing|Unguarded|LostObjects)",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 4}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_memory_budget_full{instance="bad"}', values: 1+0x30}
      - {series: 'flotilla_memory_budget_full{instance="good"}', values: 0+0x29 1}
      - {series: 'flotilla_keyspace_memory_bytes{instance="bad",keyspace="a"}', values: 1048576+0x30}
      - {series: 'flotilla_keyspace_memory_bytes{instance="good",keyspace="b"}', values: 1048576+0x30}
      - {series: 'flotilla_keyspace_leases_overflow{keyspace="a",instance="bad"}', values: 9+0x30}
      - {series: 'flotilla_keyspace_leases_overflow{keyspace="a",instance="good"}', values: 0+0x30}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname=~"Flotilla(MemoryBudgetFull|LeasesOverflow)",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 2}]
    alert_rule_test:
      - alertname: FlotillaMemoryBudgetFull
        eval_time: 30m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations:
              summary: The node refuses clients because other keyspaces hold its memory budget. Have those close watches and connections, or raise --memory.
              description: "The largest consumers: a (1MiB)"
              runbook_url: http://localhost:7480/docs/troubleshooting.md#memory_full
  - interval: 1m
    input_series:
      - {series: 'flotilla_limit_used_ratio{cluster="bad",instance="1",limit="groups"}', values: 0.8+0x30}
      - {series: 'flotilla_limit_used_ratio{cluster="good",instance="2",limit="groups"}', values: 0.79+0x30}
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="FlotillaLimitNear",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{cluster="bad"}', value: 1}]
  - interval: 4m
    input_series:
      - {series: 'flotilla_upgrade_top_level{cluster="bad",instance="1"}', values: 4+0x5100}
      - {series: 'flotilla_upgrade_level{cluster="bad",instance="1"}', values: 3+0x5100}
      - {series: 'flotilla_upgrade_top_level{cluster="good",instance="2"}', values: 4+0x5100}
      - {series: 'flotilla_upgrade_level{cluster="good",instance="2"}', values: 3+0x4000 4+0x1099}
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="FlotillaUpgradePending",alertstate="firing"})
        eval_time: 337h
        exp_samples: [{labels: '{cluster="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_keyspace_link_lag_seconds{instance="bad",keyspace="a"}', values: 0+60x30}
      - {series: 'flotilla_keyspace_link_lag_seconds{instance="good",keyspace="b"}', values: 0+0x29 45}
      - {series: 'flotilla_keyspace_link_problem{keyspace="a",instance="bad",problem="source_unreachable"}', values: 1+0x30}
      - {series: 'flotilla_keyspace_link_problem{keyspace="a",instance="good",problem="source_unreachable"}', values: 0+0x29 1}
      - {series: 'flotilla_keyspace_link_problem{keyspace="a",instance="bad",problem="link_diverged"}', values: 1+0x30}
      - {series: 'flotilla_keyspace_link_problem{keyspace="a",instance="good",problem="link_diverged"}', values: 0+0x30}
      - {series: 'flotilla_keyspace_link_problem{keyspace="a",instance="bad",problem="source_disarmed"}', values: 1+0x30}
      - {series: 'flotilla_keyspace_link_problem{keyspace="a",instance="good",problem="source_disarmed"}', values: 0+0x30}
      - {series: 'flotilla_keyspace_link_problem{keyspace="a",instance="bad",problem="source_still_fenced"}', values: 1+0x30}
      - {series: 'flotilla_keyspace_link_problem{keyspace="a",instance="good",problem="source_still_fenced"}', values: 0+0x29 1}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname=~"Flotilla(Link(Behind|Failing|Diverged)|Source(Disarmed|StillFenced))",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 5}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_standby_problems{instance="bad"}', values: 1+0x30}
      - {series: 'flotilla_standby_problems{instance="good"}', values: 0+0x25 1+0x4}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaStandbyUnmet",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_up{release="absent",controller="expected"}', values: 1+0x30}
      - {series: 'up{release="down",job="flotilla-controller"}', values: 0+0x30}
      - {series: 'up{release="leaderless",job="flotilla-controller"}', values: 1+0x30}
      - {series: 'leader_election_master_status{release="leaderless",job="flotilla-controller"}', values: 0+0x30}
      - {series: 'flotilla_up{release="disabled"}', values: 1+0x30}
      - {series: 'flotilla_up{release="good",controller="expected"}', values: 1+0x30}
      - {series: 'up{release="good",pod="a",job="flotilla-controller"}', values: 0+0x30}
      - {series: 'leader_election_master_status{release="good",pod="b",job="flotilla-controller"}', values: 1+0x30}
    promql_expr_test:
      - expr: count by (release) (ALERTS{alertname="FlotillaControllerDown",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{release="absent"}', value: 1}, {labels: '{release="down"}', value: 1}, {labels: '{release="leaderless"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_controller_last_poll_timestamp_seconds{release="bad"}', values: 0+60x5 300+0x24}
      - {series: 'flotilla_controller_last_poll_timestamp_seconds{release="good",pod="leader"}', values: 0+60x30}
      - {series: 'flotilla_controller_last_poll_timestamp_seconds{release="good",pod="waiting"}', values: 0+0x30}
    promql_expr_test:
      - expr: count by (release) (ALERTS{alertname="FlotillaControllerPollFailing",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{release="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_controller_namespace_forbidden{resource_namespace="bad"}', values: 1+0x30}
      - {series: 'flotilla_controller_namespace_forbidden{resource_namespace="good"}', values: 0+0x30}
    promql_expr_test:
      - expr: count by (resource_namespace) (ALERTS{alertname="FlotillaControllerForbidden",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{resource_namespace="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_controller_resource_ready{resource="bad"}', values: 0+0x30}
      - {series: 'flotilla_controller_resource_ready{resource="good"}', values: 1+0x25 0+0x4}
    promql_expr_test:
      - expr: count by (resource) (ALERTS{alertname="FlotillaResourceNotReady",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{resource="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_controller_certificate_expiry_timestamp_seconds{resource="bad"}', values: 500000+0x30}
      - {series: 'flotilla_controller_certificate_expiry_timestamp_seconds{resource="good"}', values: 5184000+0x30}
    promql_expr_test:
      - expr: count by (resource) (ALERTS{alertname="FlotillaResourceCertificateEnding",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{resource="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'flotilla_controller_record_without_resource{resource="bad"}', values: 1+0x70}
      - {series: 'flotilla_controller_record_without_resource{resource="good"}', values: 1+0x30 stale}
    promql_expr_test:
      - expr: count by (resource) (ALERTS{alertname="FlotillaResourceMissing",alertstate="firing"})
        eval_time: 70m
        exp_samples: [{labels: '{resource="bad"}', value: 1}]
