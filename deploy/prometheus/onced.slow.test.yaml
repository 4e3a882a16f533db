# Faults that take hours, so the rules are evaluated less often: promtool test rules onced.slow.test.yaml
rule_files: [onced.rules.yaml]
evaluation_interval: 1m

tests:
  - name: a rolling upgrade is quiet
    # The node a restarts in minute 5, and b in minute 8. The gateways follow. The old release has none of
    # the metrics for backups and gateways.
    interval: 1m
    input_series:
      - {series: 'onced_http_requests_total{job="onced", instance="a", method="POST", status="200"}', values: "0+600x4 stale 0+600x60"}
      - {series: 'onced_http_requests_total{job="onced", instance="a", method="POST", status="503"}', values: "0x3 90 stale _x2 90x58"}
      - {series: 'onced_http_requests_total{job="onced", instance="a", method="GET", status="503"}', values: "0+600x66"}
      - {series: 'onced_gateway_requests_total{job="onced-gateway", instance="g", outcome="first"}', values: "0+60x66"}
      - {series: 'onced_gateway_requests_total{job="onced-gateway", instance="g", outcome="unavailable"}', values: "0x4 9x61"}
      - {series: 'onced_gateway_requests_total{job="onced-gateway", instance="g", outcome="credential-changed"}', values: "_x11 0x55"}
      - {series: 'onced_gateway_unprotected_total{job="onced-gateway", instance="g", reason="no-ledger"}', values: "_x11 0+9x9 81x45"} # a rolling upgrade
      - {series: 'onced_gateway_problems{job="onced-gateway", instance="g", route="/pay", kind="refuses"}', values: "_x11 1 0x54"}
      - {series: 'onced_gateways{job="onced", instance="a", gateway_service="pay", settings_digest="aa"}', values: "_x6 2x4 1x2 stale"}
      - {series: 'onced_gateways{job="onced", instance="a", gateway_service="pay", settings_digest="aa", upstream_digest="1"}', values: "_x11 1x55"}
      - {series: 'onced_gateways{job="onced", instance="a", gateway_service="mail", settings_digest="bb"}', values: "_x6 1x60"}
      - {series: 'onced_gateways{job="onced", instance="a", gateway_service="mail", settings_digest="cc"}', values: "_x30 1x3 stale"} # a change that is taken back
      - {series: 'onced_store_bytes{job="onced", instance="a"}', values: "79x66"}
      - {series: 'onced_store_limit_bytes{job="onced", instance="a"}', values: "_x6 100x60"}
      - {series: 'onced_store_bytes{job="onced", instance="b"}', values: "79x66"}
      - {series: 'onced_store_limit_bytes{job="onced", instance="b"}', values: "_x9 0x57"}
      - {series: 'onced_last_backup_timestamp_seconds{job="onced", instance="a"}', values: "_x6 0x60"}
      - {series: 'onced_token_ends_seconds{job="onced", instance="a", token="pay", secret="old"}', values: "_x6 86400-60x40 stale"}
      - {series: 'up{job="onced", instance="a"}', values: "1x4 0 1x60"}
      - {series: 'onced_disk_free_bytes{job="onced", instance="a"}', values: "9e9x4 stale 9e9x60"}
      - {series: 'up{job="onced", instance="b"}', values: "1x66"}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing", alertname!="OncedNodeOut"}[2h])', eval_time: 66m}

  - name: each fault that leaves the nodes healthy has its alert
    interval: 1m
    input_series:
      - {series: 'onced_gateways{job="onced", instance="a", gateway_service="pay", settings_digest="aa", upstream_digest="1"}', values: "1x62"}
      - {series: 'onced_gateways{job="onced", instance="b", gateway_service="pay", settings_digest="bb"}', values: "1x62"}
      - {series: 'onced_gateways{job="onced", instance="b", settings_digest="aa", upstream_digest="1"}', values: "1x62"}
      - {series: 'onced_store_bytes{job="onced", instance="a"}', values: "85x10 100x52"}
      - {series: 'onced_store_limit_bytes{job="onced", instance="a"}', values: "100x62"}
      - {series: 'onced_http_requests_total{job="onced", instance="a", method="POST", status="200"}', values: "0+600x62"}
      - {series: 'onced_http_requests_total{job="onced", instance="a", method="POST", status="507"}', values: "0+12x62"}
      - {series: 'onced_gateway_requests_total{job="onced-gateway", instance="g", outcome="passed"}', values: "0+9000x62"}
      - {series: 'onced_gateway_requests_total{job="onced-gateway", instance="g", outcome="overloaded"}', values: "0+1x62"}
      - {series: 'onced_token_ends_seconds{job="onced", instance="a", token="pay", secret="old"}', values: "86400-60x62"}
      - {series: 'onced_gateway_requests_total{job="onced-gateway", instance="g", route="/first", outcome="credential-changed"}', values: "_x30 1x32"}
      - {series: 'onced_gateway_requests_total{job="onced-gateway", instance="g", route="/again", outcome="credential-changed"}', values: "1x30 2x31"}
      - {series: 'onced_gateway_requests_total{job="onced-gateway", instance="g", route="/long-ago", outcome="credential-changed"}', values: "1x62"}
      - {series: 'onced_gateway_unprotected_total{job="onced-gateway", instance="g", reason="no-ledger"}', values: "0+1x62"}
      - {series: 'onced_gateway_problems{job="onced-gateway", instance="g", route="/pay", kind="refuses"}', values: "1x62"}
      - {series: 'onced_token_ends_seconds{job="onced", instance="a", token="shop", secret="current"}', values: "600-60x62"}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing", alertname=~"OncedStore.*"})'
        eval_time: 9m
        exp_samples: [{labels: '{alertname="OncedStoreFilling"}', value: 1}]
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 62m
        exp_samples:
          - {labels: '{alertname="OncedGatewaysDiffer"}', value: 1}
          - {labels: '{alertname="OncedServiceNamesDiffer"}', value: 1}
          - {labels: '{alertname="OncedStoreFilling"}', value: 1}
          - {labels: '{alertname="OncedStoreFull"}', value: 1}
          - {labels: '{alertname="OncedNodeRefuses"}', value: 1}
          - {labels: '{alertname="OncedGatewayRefuses"}', value: 1}
          - {labels: '{alertname="OncedCredentialChanged"}', value: 2}
          - {labels: '{alertname="OncedRouteProblem"}', value: 1}
          - {labels: '{alertname="OncedLedgerMissing"}', value: 1}
          - {labels: '{alertname="OncedOldSecretInUse"}', value: 1}
          - {labels: '{alertname="OncedTokenExpires"}', value: 1}

  - name: a build is noticed only if it stands still at every node
    interval: 1m
    input_series:
      - {series: 'onced_unique_field{job="onced", instance="a", field="stuck", state="building"}', values: "1x30"}
      - {series: 'onced_unique_indexed{job="onced", instance="a", field="stuck"}', values: "0+1000x4 4000x25"}
      - {series: 'onced_unique_field{job="onced", instance="a", field="slow", state="checking"}', values: "1x30"}
      - {series: 'onced_unique_indexed{job="onced", instance="a", field="slow"}', values: "0+1x30"}
      - {series: 'onced_unique_field{job="onced", instance="b", field="slow", state="checking"}', values: "1x30"}
      - {series: 'onced_unique_indexed{job="onced", instance="b", field="slow"}', values: "0x30"}
      - {series: 'onced_unique_field{job="onced", instance="a", field="done", state="complete"}', values: "1x30"}
      - {series: 'onced_unique_indexed{job="onced", instance="a", field="done"}', values: "7x30"}
      - {series: 'onced_unique_field{job="onced", instance="b", field="done", state="building"}', values: "1x30"}
      - {series: 'onced_unique_indexed{job="onced", instance="b", field="done"}', values: "3x30"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 10m}
      - expr: 'count by (alertname, field) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{labels: '{alertname="OncedUniqueBuildStalled", field="stuck"}', value: 1}]

  - name: a backup that stops or never began is noticed, and a restart forgets none
    interval: 5m
    input_series:
      - {series: 'onced_last_backup_timestamp_seconds{job="never", instance="a"}', values: "0x60"}
      - {series: 'onced_last_backup_timestamp_seconds{job="stops", instance="a"}', values: "0x11 3600x48"}
      - {series: 'onced_last_backup_timestamp_seconds{job="restarts", instance="a"}', values: "0x23 7200x2 0x34"}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 2h55m}
      - expr: 'count by (job) (ALERTS{alertname="OncedBackupOld", alertstate="firing"})'
        eval_time: 4h5m
        exp_samples: [{labels: '{job="never"}', value: 1}, {labels: '{job="stops"}', value: 1}]

  - name: an alert stays while its fault keeps the node out
    interval: 1m
    input_series:
      - {series: 'up{job="onced", instance="a"}', values: "1x4 0x20 1x5"}
      - {series: 'onced_disk_free_bytes{job="onced", instance="a"}', values: "1e9x4 stale _x20 9e9x5"}
      - {series: 'onced_log_write_stalled_seconds{job="onced", instance="a"}', values: "0x3 9 stale _x20 0x5"}
      - {series: 'onced_certificate_expires_seconds{job="onced", instance="a", certificate="http"}', values: "300-60x4 stale"}
      - {series: 'up{job="onced", instance="b"}', values: "1x30"}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 24m
        exp_samples:
          - {labels: '{alertname="OncedDiskFull"}', value: 1}
          - {labels: '{alertname="OncedDiskHangs"}', value: 1}
          - {labels: '{alertname="OncedCertificateExpires"}', value: 1}
          - {labels: '{alertname="OncedNodeOut"}', value: 1}
      - {expr: 'ALERTS', eval_time: 28m}

  - name: nodes that differ are noticed, but no rolling restart, upgrade or second cluster
    interval: 1m
    input_series:
      - {series: 'onced_settings_info{job="changes", instance="a", digest="aa", ttl="24h0m0s", lease="30s"}', values: "1x4 stale"}
      - {series: 'onced_settings_info{job="changes", instance="a", digest="bb", ttl="48h0m0s", lease="30s"}', values: "_x6 1x54"}
      - {series: 'onced_settings_info{job="changes", instance="b", digest="aa", ttl="24h0m0s", lease="30s"}', values: "1x10 stale"}
      - {series: 'onced_settings_info{job="changes", instance="b", digest="bb", ttl="48h0m0s", lease="30s"}', values: "_x12 1x48"}
      - {series: 'onced_settings_info{job="changes", instance="c", digest="aa", ttl="24h0m0s", lease="30s"}', values: "1x16 stale"}
      - {series: 'onced_settings_info{job="changes", instance="c", digest="bb", ttl="48h0m0s", lease="30s"}', values: "_x18 1x42"}
      - {series: 'onced_settings_info{job="upgrades", instance="a", digest="cc", ttl="24h0m0s", lease="30s"}', values: "_x5 1x55"}
      - {series: 'onced_settings_info{job="upgrades", instance="b", digest="cc"}', values: "1x60"} # its old release lacks the labels
      - {series: 'onced_settings_info{job="upgrades", instance="c", digest="dd", ttl="24h0m0s", lease="30s"}', values: "1x60"} # another --unique
      - {series: 'onced_settings_info{job="differs", instance="a", digest="aa", ttl="24h0m0s", lease="30s"}', values: "1x60"}
      - {series: 'onced_settings_info{job="differs", instance="b", digest="aa", ttl="24h0m0s", lease="30s"}', values: "1x60"}
      - {series: 'onced_settings_info{job="differs", instance="c", digest="bb", ttl="48h0m0s", lease="30s"}', values: "1x60"}
    promql_expr_test:
      - expr: 'count by (job, alertname) (count_over_time(ALERTS{alertstate="firing"}[2h]))'
        eval_time: 60m
        exp_samples: [{labels: '{job="differs", alertname="OncedNodesDiffer"}', value: 1}]
