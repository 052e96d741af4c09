# Availability and latency objectives for Range, Put, DeleteRange and Txn. RangeStream counts towards availability
# only, because its duration depends on how fast the client reads.
# A burn rate of 1 spends the error budget in exactly 30 days.
groups:
  - name: quorate-slo
    rules:
      - record: slo:quorate_error_budget:ratio
        expr: vector(1 - 0.999)
        labels: {slo: availability}
      - record: slo:quorate_error_budget:ratio
        expr: vector(1 - 0.99)
        labels: {slo: latency}

      - record: quorate_cluster:slo_requests:rate5m
        expr: |
          sum by (quorate_cluster) (rate(grpc_server_handled_total{
            quorate_cluster!="", grpc_service="etcdserverpb.KV", grpc_method=~"Range|RangeStream|Put|DeleteRange|Txn"
          }[5m]))
        labels: {slo: availability}
      # Client errors, such as PermissionDenied or a compacted revision, do not count.
      - record: quorate_cluster:slo_bad_requests:rate5m
        expr: |
          sum by (quorate_cluster) (rate(grpc_server_handled_total{
            quorate_cluster!="", grpc_service="etcdserverpb.KV", grpc_method=~"Range|RangeStream|Put|DeleteRange|Txn",
            grpc_code=~"Unavailable|DeadlineExceeded|ResourceExhausted|Internal|Unknown|DataLoss"
          }[5m]))
        labels: {slo: availability}

      - record: quorate_cluster:slo_requests:rate5m
        expr: |
          sum by (quorate_cluster) (rate(etcd_server_request_duration_seconds_count{
            quorate_cluster!="", success="true", type=~"Range|Put|DeleteRange|Txn"
          }[5m]))
        labels: {slo: latency}
      # `le` must be a bucket boundary: 0.0001 times a power of two.
      - record: quorate_cluster:slo_bad_requests:rate5m
        expr: |
          quorate_cluster:slo_requests:rate5m{slo="latency"}
          - on (quorate_cluster)
          sum by (quorate_cluster) (rate(etcd_server_request_duration_seconds_bucket{
            quorate_cluster!="", success="true", type=~"Range|Put|DeleteRange|Txn", le="0.1024"
          }[5m]))
        labels: {slo: latency}

      - record: quorate_cluster:slo_burn:ratio_rate5m
        expr: |
          quorate_cluster:slo_bad_requests:rate5m / quorate_cluster:slo_requests:rate5m
          / on (slo) group_left slo:quorate_error_budget:ratio
      - record: quorate_cluster:slo_burn:ratio_rate30m
        expr: |
          sum_over_time(quorate_cluster:slo_bad_requests:rate5m[30m])
          / sum_over_time(quorate_cluster:slo_requests:rate5m[30m])
          / on (slo) group_left slo:quorate_error_budget:ratio
      - record: quorate_cluster:slo_burn:ratio_rate1h
        expr: |
          sum_over_time(quorate_cluster:slo_bad_requests:rate5m[1h])
          / sum_over_time(quorate_cluster:slo_requests:rate5m[1h])
          / on (slo) group_left slo:quorate_error_budget:ratio
      - record: quorate_cluster:slo_burn:ratio_rate6h
        expr: |
          sum_over_time(quorate_cluster:slo_bad_requests:rate5m[6h])
          / sum_over_time(quorate_cluster:slo_requests:rate5m[6h])
          / on (slo) group_left slo:quorate_error_budget:ratio
      - record: quorate_cluster:slo_burn:ratio_rate3d
        expr: |
          sum_over_time(quorate_cluster:slo_bad_requests:rate5m[3d])
          / sum_over_time(quorate_cluster:slo_requests:rate5m[3d])
          / on (slo) group_left slo:quorate_error_budget:ratio

      # The long window shows that the loss matters; the short one, that it continues.
      - alert: QuorateSLOBurnFast
        expr: |
          (quorate_cluster:slo_burn:ratio_rate1h > 14.4 and quorate_cluster:slo_burn:ratio_rate5m > 14.4)
          or
          (quorate_cluster:slo_burn:ratio_rate6h > 6 and quorate_cluster:slo_burn:ratio_rate30m > 6)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.quorate_cluster }} will spend its {{ $labels.slo }} error budget within five days."
          runbook_url: docs/operations/RUNBOOKS.md#quoratesloburnfast
      - alert: QuorateSLOBurnSlow
        expr: quorate_cluster:slo_burn:ratio_rate3d > 1 and quorate_cluster:slo_burn:ratio_rate6h > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.quorate_cluster }} is on course to miss its {{ $labels.slo }} objective."
          runbook_url: docs/operations/RUNBOOKS.md#quoratesloburnslow
