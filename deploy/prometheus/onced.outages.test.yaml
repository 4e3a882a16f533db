# If no caller of a service can be served, a critical alert fires within 20 minutes. Each job below has one reason, and
# its fault begins in minute 5. promtool test rules onced.outages.test.yaml
rule_files: [onced.rules.yaml]
evaluation_interval: 1m

tests:
  - name: every call to the nodes fails, with any status, or one service is locked out
    interval: 1m
    input_series:
      - {series: 'onced_http_requests_total{job="400", instance="a", method="POST", route="/create", status="400"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="401", instance="a", method="POST", route="/create", status="401"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="403", instance="a", method="POST", route="/create", status="403"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="404", instance="a", method="POST", route="none", status="404"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="405", instance="a", method="POST", route="/create", status="405"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="408", instance="a", method="POST", route="/create", status="408"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="413", instance="a", method="POST", route="/create", status="413"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="415", instance="a", method="POST", route="/create", status="415"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="422", instance="a", method="POST", route="/create", status="422"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="429", instance="a", method="POST", route="/create", status="429"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="499", instance="a", method="POST", route="/create", status="499"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="500", instance="a", method="POST", route="/create", status="500"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="503", instance="a", method="POST", route="/create", status="503"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="507", instance="a", method="POST", route="/create", status="507"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="400", instance="a", method="POST", route="/create", status="201"}', values: "0+60x5 300x20"}
      - {series: 'onced_http_requests_total{job="400", instance="a", method="POST", route="/v1/cluster/gateways", status="204"}', values: "0+12x25"} # a gateway reports its settings
      - {series: 'onced_certificate_refused_total{job="certificate", instance="a", port="api"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="small-service", instance="a", method="POST", route="/create", status="201"}', values: "0+60000x25"}
      - {series: 'onced_http_requests_total{job="small-service", instance="a", method="POST", route="/create", status="401"}', values: "0x5 1+1x20"}
    promql_expr_test:
      - expr: 'count by (job, alertname) (ALERTS{alertstate="firing", severity="critical"})'
        eval_time: 24m
        exp_samples:
          - {labels: '{job="400", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="401", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="401", alertname="OncedClientsRejected"}', value: 1}
          - {labels: '{job="403", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="403", alertname="OncedClientsRejected"}', value: 1}
          - {labels: '{job="404", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="405", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="408", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="413", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="415", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="422", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="429", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="429", alertname="OncedNodeRefuses"}', value: 1}
          - {labels: '{job="499", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="500", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="500", alertname="OncedNodeRefuses"}', value: 1}
          - {labels: '{job="503", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="503", alertname="OncedNodeRefuses"}', value: 1}
          - {labels: '{job="507", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="507", alertname="OncedNodeRefuses"}', value: 1}
          - {labels: '{job="certificate", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="small-service", alertname="OncedClientsRejected"}', value: 1}

  - name: every request to the gateways fails, with any outcome
    interval: 1m
    input_series:
      - {series: 'onced_gateway_requests_total{job="failed", instance="a", outcome="failed"}', values: "0x5 60+60x20"}
      - {series: 'onced_gateway_requests_total{job="released", instance="a", outcome="released"}', values: "0x5 60+60x20"}
      - {series: 'onced_gateway_requests_total{job="unknown", instance="a", outcome="unknown"}', values: "0x5 60+60x20"}
      - {series: 'onced_gateway_requests_total{job="refused", instance="a", route="/pay", outcome="refused"}', values: "0x5 60+60x20"}
      - {series: 'onced_gateway_problems{job="refused", instance="a", route="/pay", kind="refuses-requests"}', values: "_x6 1x20"} # they are customers
      - {series: 'onced_gateway_requests_total{job="reused", instance="a", outcome="reused"}', values: "0x5 60+60x20"}
      - {series: 'onced_gateway_requests_total{job="overloaded", instance="a", outcome="overloaded"}', values: "0x5 60+60x20"}
      - {series: 'onced_gateway_requests_total{job="unavailable", instance="a", outcome="unavailable"}', values: "0x5 60+60x20"}
      - {series: 'onced_gateway_upstream_seconds_count{job="unknown", instance="a"}', values: "0+60x25"}
      - {series: 'onced_gateway_requests_total{job="failed", instance="a", outcome="first"}', values: "0+60x5 300x20"}
      - {series: 'onced_gateway_requests_total{job="failed", instance="a", outcome="passed"}', values: "0+60x25"}
      - {series: 'onced_gateway_requests_total{job="failed", instance="a", outcome="replayed"}', values: "0+6x25"} # replays need no service
      - {series: 'onced_certificate_refused_total{job="certificate", instance="a", port="gateway"}', values: "0x5 60+60x20"}
      - {series: 'onced_gateway_problems{job="route", instance="a", route="/pay", kind="refuses"}', values: "0x5 1x20"}
      - {series: 'onced_gateway_node_ready{job="partitioned", instance="a", node="n1"}', values: "1x5 0x20"}
    promql_expr_test:
      - expr: 'count by (job, alertname) (ALERTS{alertstate="firing", severity="critical"})'
        eval_time: 24m
        exp_samples:
          - {labels: '{job="failed", alertname="OncedServiceFails"}', value: 1}
          - {labels: '{job="released", alertname="OncedServiceFails"}', value: 1}
          - {labels: '{job="unknown", alertname="OncedServiceFails"}', value: 1}
          - {labels: '{job="refused", alertname="OncedRouteProblem"}', value: 1}
          - {labels: '{job="reused", alertname="OncedServiceFails"}', value: 1}
          - {labels: '{job="overloaded", alertname="OncedGatewayRefuses"}', value: 1}
          - {labels: '{job="unavailable", alertname="OncedGatewayRefuses"}', value: 1}
          - {labels: '{job="certificate", alertname="OncedCallsFail"}', value: 1}
          - {labels: '{job="route", alertname="OncedRouteProblem"}', value: 1}
          - {labels: '{job="partitioned", alertname="OncedGatewayCutOff"}', value: 1}

  - name: the least traffic with which the runbook promises a critical alert
    interval: 1m
    input_series:
      - {series: 'onced_http_requests_total{job="422", instance="a", method="POST", route="/create", status="422"}', values: "0x5 3+3x20"}
      - {series: 'onced_http_requests_total{job="500", instance="a", method="POST", route="/create", status="500"}', values: "0x5 1 1 2 2 3 3 4 4 5 5 6 6 7 7 8 8 9 9 10 10"}
      - {series: 'onced_gateway_requests_total{job="released", instance="a", outcome="released"}', values: "0x5 3+3x20"}
      - {series: 'onced_gateway_requests_total{job="failed", instance="a", outcome="failed"}', values: "0x5 1x3 2x3 3x3 4x3 5x3"}
      - {series: 'onced_gateway_requests_total{job="one-route", instance="a", route="/pay", outcome="refused"}', values: "0x5 3+3x20"}
      - {series: 'onced_gateway_requests_total{job="one-route", instance="a", route="/mail", outcome="first"}', values: "0+60x25"}
      - {series: 'onced_gateway_problems{job="one-route", instance="a", route="/pay", kind="refuses-requests"}', values: "_x11 1x14"}
    promql_expr_test:
      - expr: 'count by (job, alertname, severity) (ALERTS{alertstate="firing"})'
        eval_time: 24m
        exp_samples:
          - {labels: '{job="422", alertname="OncedCallsFail", severity="critical"}', value: 1}
          - {labels: '{job="500", alertname="OncedNodeRefuses", severity="critical"}', value: 1}
          - {labels: '{job="released", alertname="OncedServiceFails", severity="critical"}', value: 1}
          - {labels: '{job="failed", alertname="OncedServiceFails", severity="critical"}', value: 1}
          - {labels: '{job="one-route", alertname="OncedRouteProblem", severity="critical"}', value: 1}

  - name: a service is locked out when its old secret expires. A small one looks like a routine rotation for an hour
    interval: 1m
    input_series:
      - {series: 'onced_token_ends_seconds{job="large", instance="a", token="shop", secret="old"}', values: "300-60x4 stale"}
      - {series: 'onced_http_requests_total{job="large", instance="a", method="POST", route="/create", status="401"}', values: "0x5 13+13x75"}
      - {series: 'onced_token_ends_seconds{job="small", instance="a", token="shop", secret="old"}', values: "300-60x4 stale"}
      - {series: 'onced_http_requests_total{job="small", instance="a", method="POST", route="/create", status="401"}', values: "0x5 1+1x75"}
      - {series: 'onced_token_ends_seconds{job="not-yet-expired", instance="a", token="mail", secret="old"}', values: "86400-60x80"}
      - {series: 'onced_http_requests_total{job="not-yet-expired", instance="a", method="POST", route="/create", status="401"}', values: "0x5 1+1x75"}
    promql_expr_test:
      - expr: 'count by (job) (ALERTS{alertstate="firing", alertname="OncedClientsRejected"})'
        eval_time: 24m
        exp_samples: [{labels: '{job="large"}', value: 1}, {labels: '{job="not-yet-expired"}', value: 1}]
      - expr: 'count(ALERTS{alertstate="firing", alertname="OncedClientsRejected"})'
        eval_time: 76m
        exp_samples: [{labels: '{}', value: 3}]

  - name: an overload fires OncedNodeRefuses, whoever sends the claims, but a short surge does not
    interval: 1m
    input_series:
      - {series: 'onced_overload_refusals_total{job="creates", instance="a"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="creates", instance="a", method="POST", route="/create", status="503"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="creates", instance="a", method="POST", route="/create", status="201"}', values: "0+600x25"}
      - {series: 'onced_overload_refusals_total{job="sidecars", instance="a"}', values: "0x5 60+60x20"}
      - {series: 'onced_http_requests_total{job="sidecars", instance="a", method="POST", route="/v1/commands", status="200"}', values: "0+600x25"}
      - {series: 'onced_overload_refusals_total{job="built-in", instance="a"}', values: "0x5 60+60x20"}
      - {series: 'onced_gateway_requests_total{job="built-in", instance="a", outcome="first"}', values: "0+600x25"}
      - {series: 'onced_overload_refusals_total{job="surge", instance="a"}', values: "0x5 9000x20"}
      - {series: 'onced_http_requests_total{job="surge", instance="a", method="POST", route="/create", status="201"}', values: "0+600x25"}
      - {series: 'onced_overload_refusals_total{job="few", instance="a"}', values: "0+1x25"}
      - {series: 'onced_gateway_requests_total{job="few", instance="a", outcome="first"}', values: "0+600x25"}
    promql_expr_test:
      - expr: 'count by (job, alertname) (count_over_time(ALERTS{alertstate="firing"}[1h]))'
        eval_time: 15m
        exp_samples:
          - {labels: '{job="creates", alertname="OncedNodeRefuses"}', value: 1}
          - {labels: '{job="sidecars", alertname="OncedNodeRefuses"}', value: 1}
          - {labels: '{job="built-in", alertname="OncedNodeRefuses"}', value: 1}

  - name: processes die
    interval: 1m
    input_series:
      - {series: 'up{job="onced-down", instance="a"}', values: "1x5 0x20"}
      - {series: 'up{job="onced-no-quorum", instance="a"}', values: "1x25"}
      - {series: 'onced_ready{job="onced-no-quorum", instance="a"}', values: "1x5 0x20"}
      - {series: 'up{job="onced-pending", instance="a"}', values: "1x5 stale"}
      - {series: 'onced_members{job="onced-pending", instance="a"}', values: "3x5 stale"}
      - {series: 'process_start_time_seconds{job="onced-crashes", instance="a"}', values: "0x5 360x2 540x2 720x2 900x2 1080x2 1260x2 1440x2"}
      - {series: 'up{job="onced-gateway-down", instance="a"}', values: "1x5 0x20"}
      - {series: 'up{job="onced-gateway-down", instance="b"}', values: "1x5 0x20"}
      - {series: 'up{job="onced-gateway-pending", instance="a"}', values: "1x5 stale"}
      - {series: 'process_start_time_seconds{job="onced-gateway-crashes", instance="a"}', values: "0x5 360x2 540x2 720x2 900x2 1080x2 1260x2 1440x2"}
    promql_expr_test:
      - expr: 'count by (job, alertname) (ALERTS{alertstate="firing", severity="critical"})'
        eval_time: 24m
        exp_samples:
          - {labels: '{job="onced-down", alertname="OncedNoLeader"}', value: 1}
          - {labels: '{job="onced-no-quorum", alertname="OncedNoLeader"}', value: 1}
          - {labels: '{job="onced-pending", alertname="OncedNodesAbsent"}', value: 1}
          - {labels: '{job="onced-crashes", alertname="OncedRestarts"}', value: 1}
          - {labels: '{job="onced-gateway-down", alertname="OncedNoGateway"}', value: 1}
          - {labels: '{job="onced-gateway-pending", alertname="OncedNoGateway"}', value: 1}
          - {labels: '{job="onced-gateway-crashes", alertname="OncedRestarts"}', value: 1}

  - name: all pods vanish, and another namespace has pods with their names
    interval: 1m
    input_series:
      - {series: 'up{job="prod/onced", namespace="prod", instance="onced-0"}', values: "1x5 stale"}
      - {series: 'onced_members{job="prod/onced", namespace="prod", instance="onced-0"}', values: "1x5 stale"}
      - {series: 'up{job="prod/onced-gateway", namespace="prod", instance="shop-0"}', values: "1x5 stale"}
      - {series: 'up{job="staging/onced", namespace="staging", instance="onced-0"}', values: "1x15"}
      - {series: 'onced_members{job="staging/onced", namespace="staging", instance="onced-0"}', values: "1x15"}
      - {series: 'up{job="staging/onced-gateway", namespace="staging", instance="shop-0"}', values: "1x15"}
    promql_expr_test:
      - expr: 'count by (job, alertname) (ALERTS{alertstate="firing", severity="critical"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{job="prod/onced", alertname="OncedNodesAbsent"}', value: 1}
          - {labels: '{job="prod/onced-gateway", alertname="OncedNoGateway"}', value: 1}

  - name: a restart every 6 minutes pages only if the process is mostly down
    interval: 1m
    input_series:
      - {series: 'up{job="onced", instance="crashes"}', values: "1 0x4 1 0x4 1 0x4 1 0x4 1 0x4 1 0x4"}
      - {series: 'process_start_time_seconds{job="onced", instance="crashes"}', values: "0 stale _x4 360 stale _x4 720 stale _x4 1080 stale _x4 1440 stale _x4 1800 stale _x4"}
      - {series: 'up{job="onced", instance="deployed"}', values: "1x35"}
      - {series: 'process_start_time_seconds{job="onced", instance="deployed"}', values: "0x5 360x5 720x5 1080x5 1440x5 1800x5"}
    promql_expr_test:
      - expr: 'count by (instance, severity) (ALERTS{alertstate="firing", alertname="OncedRestarts"})'
        eval_time: 33m
        exp_samples:
          - {labels: '{instance="crashes", severity="critical"}', value: 1}
          - {labels: '{instance="deployed", severity="warning"}', value: 1}

  - name: one rejected request, one restart, a rolling upgrade and its rollback, and other everyday errors are quiet
    interval: 1m
    input_series:
      - {series: 'onced_http_requests_total{job="one-401", instance="a", method="POST", route="/create", status="401"}', values: "0x5 1x25"}
      - {series: 'onced_http_requests_total{job="one-500", instance="a", method="POST", route="/create", status="500"}', values: "0x5 1x25"}
      - {series: 'onced_gateway_requests_total{job="one-502", instance="a", outcome="failed"}', values: "0x5 1x25"}
      - {series: 'onced_certificate_refused_total{job="one-browser", instance="a", port="api"}', values: "0x5 7x25"}
      - {series: 'onced_http_requests_total{job="some-400", instance="a", method="POST", route="/create", status="400"}', values: "0+6x30"}
      - {series: 'onced_http_requests_total{job="some-400", instance="a", method="POST", route="/create", status="201"}', values: "0+60x30"}
      - {series: 'onced_gateway_requests_total{job="some-502", instance="a", outcome="failed"}', values: "0+6x30"}
      - {series: 'onced_gateway_requests_total{job="some-502", instance="a", outcome="first"}', values: "0+60x30"}
      - {series: 'onced_http_requests_total{job="blocked-key", instance="a", method="POST", route="/create", status="409"}', values: "0+6x30"}
      - {series: 'onced_gateway_requests_total{job="blocked-key", instance="a", outcome="unknown"}', values: "0+6x30"}
      - {series: 'onced_gateway_upstream_seconds_count{job="blocked-key", instance="a"}', values: "1x30"}
      - {series: 'onced_gateway_requests_total{job="crawler", instance="a", outcome="refused"}', values: "0+1x30"}
      - {series: 'onced_http_requests_total{job="untried-token", instance="a", method="POST", route="/v1/cluster/gateways", status="401"}', values: "0+12x30"}
      - {series: 'onced_log_write_stalled_seconds{job="one-slow-write", instance="a"}', values: "0x5 0.7 0x24"}
      - {series: 'up{job="onced", instance="a"}', values: "1x5 0 1x9 0 1x13"}
      - {series: 'up{job="onced", instance="b"}', values: "1x7 0 1x9 0 1x11"}
      - {series: 'process_start_time_seconds{job="onced", instance="a"}', values: "0x5 stale 400x9 stale 1000x13"}
      - {series: 'process_start_time_seconds{job="onced", instance="b"}', values: "0x7 stale 520x9 stale 1120x11"}
      - {series: 'up{job="onced-gateway-lone", instance="a"}', values: "1x5 0 1x24"}
      - {series: 'process_start_time_seconds{job="onced-gateway-lone", instance="a"}', values: "0x5 stale 400x24"}
      - {series: 'up{job="onced-gateway-new-pod", instance="a"}', values: "1x5 stale"}
      - {series: 'up{job="onced-gateway-new-pod", instance="b"}', values: "_x8 1x23"}
    promql_expr_test:
      - expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])'
        eval_time: 30m

  - name: a small disk is quiet until it fills
    interval: 1m
    input_series:
      - {series: 'onced_disk_free_bytes{job="small", instance="a"}', values: "2e9x25"}
      - {series: 'onced_store_bytes{job="small", instance="a"}', values: "4e8x25"}
      - {series: 'onced_disk_free_bytes{job="small-fills", instance="a"}', values: "2e9x5 4e8x20"}
      - {series: 'onced_store_bytes{job="small-fills", instance="a"}', values: "4e8x25"}
      - {series: 'onced_disk_free_bytes{job="filled-slowly", instance="a"}', values: "3e9x25"}
      - {series: 'onced_store_bytes{job="filled-slowly", instance="a"}', values: "15e9x25"}
      - {series: 'onced_disk_free_bytes{job="large-fills", instance="a"}', values: "19e9x5 3.9e9x20"}
      - {series: 'onced_store_bytes{job="large-fills", instance="a"}', values: "1e6x25"}
    promql_expr_test:
      - expr: 'count by (job, alertname) (ALERTS{alertstate="firing", severity="critical"})'
        eval_time: 24m
        exp_samples:
          - {labels: '{job="small-fills", alertname="OncedDiskFull"}', value: 1}
          - {labels: '{job="filled-slowly", alertname="OncedDiskFull"}', value: 1}
          - {labels: '{job="large-fills", alertname="OncedDiskFull"}', value: 1}
