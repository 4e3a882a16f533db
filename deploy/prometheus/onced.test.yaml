# promtool test rules onced.test.yaml
rule_files: [onced.rules.yaml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster is quiet, also while it elects, upgrades and asks what became of requests
    interval: 15s
    input_series:
      - {series: 'up{job="onced", instance="a"}', values: "1x300"}
      - {series: 'up{job="onced", instance="b"}', values: "1x300"}
      - {series: 'up{job="onced-gateway", instance="g"}', values: "1x300"}
      - {series: 'onced_gateway_node_ready{job="onced-gateway", instance="g", node="a"}', values: "1x300"}
      - {series: 'onced_gateway_node_ready{job="onced-gateway", instance="g", node="b"}', values: "1x20 0x280"}
      - {series: 'onced_ready{job="onced", instance="a"}', values: "1x300"}
      - {series: 'onced_ready{job="onced", instance="b"}', values: "1x20 0x1 1x279"}
      - {series: 'onced_is_leader{job="onced", instance="a"}', values: "1x24 0x276"} # scraped once a minute
      - {series: 'onced_is_leader{job="onced", instance="b"}', values: "0x21 1x279"}
      - {series: 'onced_members{job="onced", instance="a"}', values: "2x300"}
      - {series: 'onced_keys_blocked{job="onced", instance="a"}', values: "NaN 0x18 3x5 0x274"}
      - {series: 'onced_clock_skew_seconds{job="onced", instance="a"}', values: "0.2x300"}
      - {series: 'onced_build_info{job="onced", instance="a", version="0.1.0"}', values: "1x100"}
      - {series: 'onced_build_info{job="onced", instance="b", version="0.2.0"}', values: "1x300"}
      - {series: 'onced_certificate_expires_seconds{job="onced", instance="a"}', values: "2e6x300"}
      - {series: 'onced_reload_failed{job="onced", instance="a"}', values: "0x300"}
      - {series: 'onced_disk_free_bytes{job="onced", instance="a"}', values: "9e9x300"}
      - {series: 'onced_disk_free_bytes{job="onced", instance="b"}', values: "NaN NaN NaN"}
      - {series: 'onced_certificate_refused_total{job="onced", instance="a", port="api"}', values: "0x100 7x200"} # an operator's browser, once
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 5m30s}
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 1h}

  - name: each fault has its alert
    interval: 15s
    input_series:
      - {series: 'up{job="onced", instance="c"}', values: "0x300"}
      - {series: 'up{job="onced-gateway", instance="g"}', values: "0x300"}
      - {series: 'onced_gateway_node_ready{job="onced-gateway", instance="h", node="a"}', values: "0x300"}
      - {series: 'onced_gateway_node_ready{job="onced-gateway", instance="h", node="b"}', values: "0x300"}
      - {series: 'onced_ready{job="onced", instance="a"}', values: "0x300"}
      - {series: 'onced_ready{job="onced", instance="b"}', values: "0x300"}
      - {series: 'onced_is_leader{job="onced", instance="a"}', values: "1x300"}
      - {series: 'onced_is_leader{job="onced", instance="b"}', values: "1x300"}
      - {series: 'onced_members{job="onced", instance="a"}', values: "3x300"}
      - {series: 'onced_keys_blocked{job="onced", instance="a"}', values: "7x300"}
      - {series: 'onced_keys_blocked{job="onced", instance="b"}', values: "6x300"}
      - {series: 'onced_log_write_stalled_seconds{job="onced", instance="a"}', values: "3x300"}
      - {series: 'onced_store_damaged{job="onced", instance="a"}', values: "0x300"}
      - {series: 'onced_store_damaged{job="onced", instance="b"}', values: "1x300"}
      - {series: 'onced_clock_skew_seconds{job="onced", instance="a"}', values: "-3600x300"}
      - {series: 'onced_build_info{job="onced", instance="a", version="0.1.0"}', values: "1x300"}
      - {series: 'onced_build_info{job="onced", instance="b", version="0.2.0"}', values: "1x300"}
      - {series: 'onced_certificate_expires_seconds{job="onced", instance="a", certificate="http"}', values: "86400x300"}
      - {series: 'onced_reload_failed{job="onced", instance="a", file="tls"}', values: "1x300"}
      - {series: 'onced_disk_free_bytes{job="onced", instance="a"}', values: "1e9x300"}
      - {series: 'onced_certificate_refused_total{job="onced", instance="a", port="api"}', values: "0+3x300"}
    alert_rule_test:
      - alertname: OncedKeysBlocked
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: onced}
            exp_annotations:
              summary: "7 keys of onced are blocked and need manual resolution"
              description: "Their outcome is unknown, and every retry is refused until an operator resolves them. List them with: onced key list --blocked"
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 62m
        exp_samples:
          - {labels: '{alertname="OncedKeysBlocked"}', value: 1}
          - {labels: '{alertname="OncedNoLeader"}', value: 1}
          - {labels: '{alertname="OncedSeveralClusters"}', value: 1}
          - {labels: '{alertname="OncedNodeOut"}', value: 3}
          - {labels: '{alertname="OncedMemberMissing"}', value: 1}
          - {labels: '{alertname="OncedGatewayCutOff"}', value: 1}
          - {labels: '{alertname="OncedGatewayOut"}', value: 1}
          - {labels: '{alertname="OncedNoGateway"}', value: 1}
          - {labels: '{alertname="OncedDiskHangs"}', value: 1}
          - {labels: '{alertname="OncedStoreDamaged"}', value: 1}
          - {labels: '{alertname="OncedClockWrong"}', value: 1}
          - {labels: '{alertname="OncedReleasesDiffer"}', value: 1}
          - {labels: '{alertname="OncedCertificateExpires"}', value: 1}
          - {labels: '{alertname="OncedCertificateUnusable"}', value: 1}
          - {labels: '{alertname="OncedCertificateRefused"}', value: 1}
          - {labels: '{alertname="OncedCallsFail"}', value: 1} # no other client is served
          - {labels: '{alertname="OncedDiskFull"}', value: 1}

  - name: a leader that only Prometheus cannot reach is no outage, and no reason to remove it
    interval: 15s
    input_series:
      - {series: 'up{job="onced", instance="a"}', values: "1x40"}
      - {series: 'up{job="onced", instance="b"}', values: "0x40"}
      - {series: 'up{job="onced", instance="c"}', values: "1x40"}
      - {series: 'onced_ready{job="onced", instance="a"}', values: "1x40"}
      - {series: 'onced_ready{job="onced", instance="c"}', values: "1x40"}
      - {series: 'onced_is_leader{job="onced", instance="a"}', values: "0x40"}
      - {series: 'onced_is_leader{job="onced", instance="c"}', values: "0x40"}
      - {series: 'onced_members{job="onced", instance="a"}', values: "3x40"}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples: [{labels: '{alertname="OncedNodeOut"}', value: 1}]

  - name: pods that stay Pending have no targets, while another cluster only replaces a pod
    interval: 15s
    input_series:
      - {series: 'up{job="onced", instance="a"}', values: "1x4 stale"}
      - {series: 'onced_members{job="onced", instance="a"}', values: "1x4 stale"}
      - {series: 'up{job="onced-2", instance="a"}', values: "1x4 stale"}
      - {series: 'onced_members{job="onced-2", instance="a"}', values: "1x4 stale"}
      - {series: 'up{job="onced-2", instance="b"}', values: "_x8 1x40"}
    promql_expr_test:
      - expr: 'count by (alertname, job) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples: [{labels: '{alertname="OncedNodesAbsent", job="onced"}', value: 1}]

  - name: that no node runs cannot wait
    interval: 15s
    input_series:
      - {series: 'up{job="onced", instance="a"}', values: "1x4 0x20"}
      - {series: 'up{job="onced", instance="b"}', values: "1x4 0x20"}
      - {series: 'onced_is_leader{job="onced", instance="a"}', values: "1x4 stale"}
      - {series: 'onced_is_leader{job="onced", instance="b"}', values: "0x4 stale"}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing", severity="critical"})'
        eval_time: 4m
        exp_samples: [{labels: '{alertname="OncedNoLeader"}', value: 1}]
