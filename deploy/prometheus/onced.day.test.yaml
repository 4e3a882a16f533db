# It takes a day to tell this silence from a quiet night, so the rules are evaluated seldom: promtool test rules onced.day.test.yaml
rule_files: [onced.rules.yaml]
evaluation_interval: 5m

tests:
  - name: requests stop arriving after 25 hours, as when the load balancer has died
    interval: 5m
    input_series:
      - {series: 'onced_http_requests_total{job="onced", instance="a", method="POST", route="/create", status="201"}', values: "0+600x300 180000x5"}
      - {series: 'onced_http_requests_total{job="onced", instance="a", method="POST", route="/v1/cluster/gateways", status="204"}', values: "0+60x306"}
      - {series: 'onced_gateway_requests_total{job="onced-gateway", instance="a", outcome="first"}', values: "0+600x300 180000x5"}
      - {series: 'onced_gateway_requests_total{job="onced-gateway", instance="a", outcome="passed"}', values: "0+60x306"} # health checks
      - {series: 'onced_http_requests_total{job="onced-restarted", instance="a", method="POST", route="/create", status="201"}', values: "0+600x300 stale"}
      - {series: 'up{job="onced-restarted", instance="a"}', values: "1x306"}
      - {series: 'onced_http_requests_total{job="busy", instance="a", method="POST", route="/create", status="201"}', values: "0+600x306"}
      - {series: 'onced_http_requests_total{job="idle-at-night", instance="a", method="POST", route="/create", status="201"}', values: "0+600x100 60000x23 60000+600x175 165000x5"}
      - {series: 'onced_http_requests_total{job="import", instance="a", method="POST", route="/create", status="201"}', values: "0x240 0+600x59 35400x5"}
    promql_expr_test:
      - expr: 'count by (job, alertname) (ALERTS{alertstate="firing", severity="warning"})'
        eval_time: 25h20m
        exp_samples:
          - {labels: '{job="onced", alertname="OncedTrafficStopped"}', value: 1}
          - {labels: '{job="onced-gateway", alertname="OncedTrafficStopped"}', value: 1}
          - {labels: '{job="onced-restarted", alertname="OncedTrafficStopped"}', value: 1}
