# An ordinary week fires no critical alert: promtool test rules onced.week.test.yaml
# A value stands for a minute, from Monday 0:00. So "0x479 60+60x599" is a silent night, and then 60 requests a minute from 8:00 to 18:00.
rule_files: [onced.rules.yaml]
evaluation_interval: 5m # so that the week takes seconds. The other files look at shorter events

tests:
  - name: an ordinary week
    interval: 1m
    input_series:
      # A shop has customers from 8:00 to 18:00, and a plant works around the clock. Both rest at the weekend.
      - {series: 'onced_http_requests_total{job="onced", instance="n1", method="POST", route="/create", status="201"}', values: "0x479 60+60x599 36000x839 36060+60x599 72000x839 72060+60x599 108000x839 108060+60x599 144000x839 144060+60x599 180000x3240"}
      - {series: 'onced_gateway_requests_total{job="onced-gateway-shop", instance="g1", route="/pay", outcome="first"}', values: "0x479 60+60x599 36000x839 36060+60x599 72000x839 72060+60x599 108000x839 108060+60x599 144000x839 144060+60x599 180000x3240"}
      - {series: 'onced_http_requests_total{job="onced-plant", instance="p1", method="POST", route="/create", status="201"}', values: "60+60x7199 432000x2880"}

      # Monday 10:00: the job onced-gateway is split into one for each service, and the plant's job gets its name.
      - {series: 'up{job="onced-gateway", instance="g1"}', values: "1x599 stale"}
      - {series: 'up{job="onced-gateway", instance="g2"}', values: "1x599 stale"}
      - {series: 'up{job="onced-gateway-shop", instance="g1"}', values: "_x600 1x1679 0 1x5 0 1x5 0 1x5 0 1x7778"}
      - {series: 'up{job="onced-gateway-billing", instance="g2"}', values: "_x600 1x9480"}
      - {series: 'up{job="onced-2", instance="p1"}', values: "1x599 stale"}
      - {series: 'up{job="onced-plant", instance="p1"}', values: "_x600 1x9480"}
      - {series: 'onced_members{job="onced-2", instance="p1"}', values: "1x599 stale"}
      - {series: 'onced_members{job="onced-plant", instance="p1"}', values: "_x600 1x9480"}

      # Tuesday 14:00: the shop's only gateway is deployed four times in 30 minutes.
      - {series: 'process_start_time_seconds{job="onced-gateway-shop", instance="g1"}', values: "_x600 0x1679 136800x6 137220x6 137640x6 138060x7779"}

      # Tuesday 16:00: a new configuration takes 12 minutes to reach all gateways of another service.
      - {series: 'onced_gateways{job="onced", instance="n1", gateway_service="mail", settings_digest="aa"}', values: "1x2411 stale"}
      - {series: 'onced_gateways{job="onced", instance="n1", gateway_service="mail", settings_digest="bb"}', values: "_x2400 1x7680"}

      # Wednesday 11:00: the nodes are upgraded one by one, and a few calls are repeated.
      - {series: 'up{job="onced", instance="n1"}', values: "1x3539 0 1x6539"}
      - {series: 'up{job="onced", instance="n2"}', values: "1x3541 0 1x6537"}
      - {series: 'up{job="onced", instance="n3"}', values: "1x3543 0 1x6535"}
      - {series: 'onced_is_leader{job="onced", instance="n1"}', values: "1x3540 0x6539"}
      - {series: 'onced_is_leader{job="onced", instance="n3"}', values: "0x3539 1x3 0x6536"}
      - {series: 'onced_is_leader{job="onced", instance="n2"}', values: "0x3543 1x6536"}
      - {series: 'onced_http_requests_total{job="onced", instance="n1", method="POST", route="/create", status="503"}', values: "0x3543 5x6536"}
      - {series: 'onced_gateway_requests_total{job="onced-gateway-shop", instance="g1", route="/pay", outcome="unavailable"}', values: "0x3543 5x6536"}

      # Wednesday 12:00: a token is rotated. When its old secret expires a day later, 100 processes get one 401 each within 20 minutes.
      - {series: 'onced_token_ends_seconds{job="onced", instance="n1", token="shop", secret="old"}', values: "_x3600 86400-60x1439 stale"}
      - {series: 'onced_http_requests_total{job="onced", instance="n1", method="POST", route="/create", status="401"}', values: "0x5039 5+5x19 100x5020"}

      # Thursday 2:00: a client retries its own 4xx 10 times, and doubles its pause from 1 s. From Friday 2:00, it retries every 30 s for an hour.
      # The 4xx is a node's 422, the service's 401, or a gateway's 422, which the gateway reports as a route problem.
      - {series: 'onced_http_requests_total{job="onced", instance="n1", method="POST", route="/create", status="422"}', values: "0x4439 6+1x2 8 9x3 10x1431 12+2x59 130x4140"}
      - {series: 'onced_gateway_requests_total{job="onced-gateway-shop", instance="g1", route="/pay", outcome="released"}', values: "0x4439 6+1x2 8 9x3 10x1431 12+2x59 130x4140"}
      - {series: 'onced_gateway_requests_total{job="onced-gateway-billing", instance="g2", route="/pay", outcome="reused"}', values: "0x4439 6+1x2 8 9x3 10x1431 12+2x59 130x4140"}
      - {series: 'onced_gateway_problems{job="onced-gateway-billing", instance="g2", route="/pay", kind="refuses-requests"}', values: "_x5884 1x65 0x4130"}

      # Saturday 3:00: for two hours, a crawler posts twice a second to a route with key: required. On Sunday, a scanner visits a node for 3 minutes.
      - {series: 'onced_gateway_requests_total{job="onced-gateway-shop", instance="g1", route="/pay", outcome="refused"}', values: "0x7379 120+120x119 14400x2580"}
      - {series: 'onced_http_requests_total{job="onced", instance="n1", method="POST", route="none", status="404"}', values: "0x8819 200+200x2 600x1257"}
    promql_expr_test:
      - expr: 'count by (job, alertname) (count_over_time(ALERTS{alertstate="firing", severity="critical"}[1w]))'
        eval_time: 1w
      - expr: 'count by (job, alertname) (count_over_time(ALERTS{alertstate="firing", severity="warning"}[1w]))'
        eval_time: 1w
        exp_samples:
          - {labels: '{job="onced-plant", alertname="OncedTrafficStopped"}', value: 1}
          - {labels: '{job="onced-gateway-shop", alertname="OncedRestarts"}', value: 1}
          - {labels: '{job="onced", alertname="OncedOldSecretInUse"}', value: 1}
          - {labels: '{job="onced-gateway-billing", alertname="OncedRouteProblem"}', value: 1}
          - {labels: '{job="onced-gateway-shop", alertname="OncedServiceFails"}', value: 1}
