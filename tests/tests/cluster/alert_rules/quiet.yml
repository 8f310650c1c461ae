# What must wake nobody, beside something like it that must: `promtool test rules` runs the shipped rules by their own clock. Each query lists
# all alerts that have fired until then.
rule_files: [../../../../packaging/prometheus/skep.rules.yml]
evaluation_interval: 30s
tests:
  - name: a rolling update of ten tasks takes 20 minutes, and each task that is replaced is away for most of its time. Another task starts slowly
    interval: 30s
    input_series:
      - {series: 'skep_service_tasks_desired{service="web", mode="replicated"}', values: '10x60'}
      - {series: 'skep_service_tasks_running{service="web", mode="replicated"}', values: '10 9x40 10x19'}
      - {series: 'skep_service_update_tasks_replaced{service="web"}', values: '_ 0x3 1x3 2x3 3x3 4x3 5x3 6x3 7x3 8x3 9x3 stale'}
      - {series: 'skep_service_tasks_desired{service="stuck", mode="replicated"}', values: '1x60'}
      - {series: 'skep_service_tasks_running{service="stuck", mode="replicated"}', values: '0x60'}
      - {series: 'skep_health_issue{check="service", object="stuck"}', values: '1x60'}
      - {series: 'skep_health_issue{check="service", object="web"}', values: '1x60'}
      - {series: 'skep_service_tasks_desired{service="slow", mode="replicated"}', values: '1x60'}
      - {series: 'skep_service_tasks_running{service="slow", mode="replicated"}', values: '0x60'}
      - {series: 'skep_managers', values: '1x60'}
    promql_expr_test:
      - expr: count by (alertname, service) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 30m
        exp_samples: [{labels: '{alertname="SkepServiceReplicasMismatch", service="stuck"}', value: 1}]

  - name: a node with ten tasks of a service is started again within 90 seconds, another one stays away, and a drained one is off
    interval: 30s
    input_series:
      - {series: 'skep_health_issue{check="node-down", object="one"}', values: '_x11 1x2 stale'}
      - {series: 'skep_health_issue{check="node-down", object="two"}', values: '_x11 1x52'}
      - {series: 'skep_node_ready{node="drained"}', values: '0x60'}
      - {series: 'skep_service_tasks_failed_total{service="silenced", mode="replicated"}', values: '0+1x60'}
      - {series: 'skep_service_tasks_desired{service="silenced", mode="replicated"}', values: '1x60'}
      - {series: 'skep_silence{check="service", object="silenced"}', values: '1x60'}
      - {series: 'skep_service_tasks_failed_total{service="flaky", mode="replicated"}', values: '0+1x60'}
      - {series: 'skep_service_tasks_desired{service="flaky", mode="replicated"}', values: '1x60'}
      - {series: 'skep_silence{check="crash-loop", object="flaky"}', values: '1x60'}
      - {series: 'skep_health_issue{check="crash-loop", object="loop"}', values: '1x60'}
      - {series: 'skep_service_tasks_desired{service="web", mode="replicated"}', values: '20x60'}
      - {series: 'skep_service_tasks_running{service="web", mode="replicated"}', values: '20x10 10x4 20x45'}
      - {series: 'skep_service_tasks_failed_total{service="web", mode="replicated"}', values: '0x10 10x50'}
      - {series: 'skep_service_tasks_failed_total{service="loop", mode="replicated"}', values: '0+1x60'}
      - {series: 'skep_service_tasks_desired{service="loop", mode="replicated"}', values: '1x60'}
      - {series: 'skep_managers', values: '1x60'}
    promql_expr_test:
      - expr: count by (alertname, service, node) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SkepServiceCrashLooping", service="loop"}', value: 1}
          - {labels: '{alertname="SkepNodeDown", node="two"}', value: 1}

  - name: a node without Docker is not called down
    interval: 30s
    input_series:
      - {series: 'skep_node_ready{node="one"}', values: '0x60'}
      - {series: 'skep_node_degraded{node="one"}', values: '1x60'}
      - {series: 'skep_managers', values: '1x60'}
    promql_expr_test:
      - expr: count by (alertname, node) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 30m
        exp_samples: [{labels: '{alertname="SkepNodeDegraded", node="one"}', value: 1}]

  - name: an image of 20 GB arrives within two minutes, and a log grows by 12 GB an hour, on disks of 100 GB
    interval: 30s
    input_series:
      - {series: 'skep_node_filesystem_size_bytes{instance="image"}', values: '100000000000x200'}
      - {series: 'skep_node_filesystem_available_bytes{instance="image"}', values: '60000000000x60 55000000000-5000000000x3 40000000000x136'}
      - {series: 'skep_node_filesystem_size_bytes{instance="log"}', values: '100000000000x200'}
      - {series: 'skep_node_filesystem_available_bytes{instance="log"}', values: '60000000000-100000000x200'}
      - {series: 'skep_managers', values: '1x200'}
    promql_expr_test:
      - expr: count by (alertname, instance) (last_over_time(ALERTS{alertstate="firing"}[2h]))
        eval_time: 100m
        exp_samples: [{labels: '{alertname="SkepDiskFullSoon", instance="log"}', value: 1}]

  - name: a floating IP is new, and another one moves
    interval: 30s
    input_series:
      - {series: 'skep_floating_ip_active_since_timestamp_seconds{address="new", instance="one"}', values: '_x20 600x40'}
      - {series: 'skep_floating_ip_active_since_timestamp_seconds{address="moves", instance="one"}', values: '0x20 stale'}
      - {series: 'skep_floating_ip_active_since_timestamp_seconds{address="moves", instance="two"}', values: '_x20 600x40'}
      - {series: 'skep_managers', values: '1x60'}
    promql_expr_test:
      - expr: count by (alertname, address) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 30m
        exp_samples: [{labels: '{alertname="SkepFloatingIpMoved", address="moves"}', value: 1}]

  - name: two managers answer, which is all there are
    interval: 30s
    input_series:
      - {series: 'skep_managers', values: '2x60'}
      - {series: 'skep_managers_reachable', values: '2x60'}
      - {series: 'skep_managers_failure_tolerance', values: '0x60'}
      - {series: 'skep_raft_has_leader', values: '1x60'}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 30m
        exp_samples: []

  - name: certificates of six and of 90 days have a day and ten days left. The promtool begins its clock at 0
    interval: 30s
    input_series:
      - {series: 'skep_gateway_certificate_start_timestamp_seconds{names="six"}', values: '-345600x60'}
      - {series: 'skep_gateway_certificate_expiry_timestamp_seconds{names="six"}', values: '172800x60'}
      - {series: 'skep_gateway_certificate_start_timestamp_seconds{names="ninety"}', values: '-6912000x60'}
      - {series: 'skep_gateway_certificate_expiry_timestamp_seconds{names="ninety"}', values: '864000x60'}
      - {series: 'skep_managers', values: '1x60'}
    promql_expr_test:
      - expr: count by (alertname, names) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 30m
        exp_samples: [{labels: '{alertname="SkepCertificateExpiring", names="ninety"}', value: 1}]

  - name: an overloaded node misses every fourth scrape
    interval: 2m
    input_series:
      - {series: 'skep_node_memory_bytes', values: '100x2 stale 100x2 stale 100x2 stale'}
      - {series: 'skep_node_memory_available_bytes', values: '1x2 stale 1x2 stale 1x2 stale'}
      - {series: 'skep_node_cpus', values: '1x2 stale 1x2 stale 1x2 stale'}
      - {series: 'skep_node_cpu_seconds_total', values: '0+120x11'}
      - {series: 'skep_managers', values: '1x11'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 22m
        exp_samples:
          - {labels: '{alertname="SkepMemoryNearlyFull"}', value: 1}
          - {labels: '{alertname="SkepHighCpuUsage"}', value: 1}

  - name: two hosts and two certificates have all problems, and two managers report silences for one of each
    interval: 1m
    input_series:
      - {series: 'skep_node_filesystem_size_bytes{instance="loud"}', values: '1000x60'}
      - {series: 'skep_node_filesystem_available_bytes{instance="loud"}', values: '90-1x60'}
      - {series: 'skep_node_memory_bytes{instance="loud"}', values: '100x60'}
      - {series: 'skep_node_memory_available_bytes{instance="loud"}', values: '1x60'}
      - {series: 'skep_node_cpus{instance="loud"}', values: '1x60'}
      - {series: 'skep_node_cpu_seconds_total{instance="loud"}', values: '0+60x60'}
      - {series: 'skep_node_certificate_start_timestamp_seconds{instance="loud"}', values: '-100000x60'}
      - {series: 'skep_node_certificate_expiry_timestamp_seconds{instance="loud"}', values: '5000x60'}
      - {series: 'skep_dropped_packets_total{instance="loud", reason="no_backend"}', values: '0+6000x60'}
      - {series: 'skep_gateway_certificate_start_timestamp_seconds{names="loud.example.com", certificate="loud"}', values: '-100000x60'}
      - {series: 'skep_gateway_certificate_expiry_timestamp_seconds{names="loud.example.com", certificate="loud"}', values: '5000x60'}
      - {series: 'skep_node_filesystem_size_bytes{instance="quiet"}', values: '1000x60'}
      - {series: 'skep_node_filesystem_available_bytes{instance="quiet"}', values: '90-1x60'}
      - {series: 'skep_node_memory_bytes{instance="quiet"}', values: '100x60'}
      - {series: 'skep_node_memory_available_bytes{instance="quiet"}', values: '1x60'}
      - {series: 'skep_node_cpus{instance="quiet"}', values: '1x60'}
      - {series: 'skep_node_cpu_seconds_total{instance="quiet"}', values: '0+60x60'}
      - {series: 'skep_node_certificate_start_timestamp_seconds{instance="quiet"}', values: '-100000x60'}
      - {series: 'skep_node_certificate_expiry_timestamp_seconds{instance="quiet"}', values: '5000x60'}
      - {series: 'skep_dropped_packets_total{instance="quiet", reason="no_backend"}', values: '0+6000x60'}
      - {series: 'skep_gateway_certificate_start_timestamp_seconds{names="quiet.example.com", certificate="quiet"}', values: '-100000x60'}
      - {series: 'skep_gateway_certificate_expiry_timestamp_seconds{names="quiet.example.com", certificate="quiet"}', values: '5000x60'}
      - {series: 'skep_silence{instance="loud", check="disk-full", object="quiet"}', values: '1x60'}
      - {series: 'skep_silence{instance="other", check="disk-full", object="quiet"}', values: '1x60'}
      - {series: 'skep_silence{instance="loud", check="memory", object="quiet"}', values: '1x60'}
      - {series: 'skep_silence{instance="other", check="memory", object="quiet"}', values: '1x60'}
      - {series: 'skep_silence{instance="loud", check="cpu", object="quiet"}', values: '1x60'}
      - {series: 'skep_silence{instance="other", check="cpu", object="quiet"}', values: '1x60'}
      - {series: 'skep_silence{instance="loud", check="certificate", object="quiet"}', values: '1x60'}
      - {series: 'skep_silence{instance="other", check="certificate", object="quiet"}', values: '1x60'}
      - {series: 'skep_silence{instance="loud", check="dropped-packets", object="quiet"}', values: '1x60'}
      - {series: 'skep_silence{instance="other", check="dropped-packets", object="quiet"}', values: '1x60'}
      - {series: 'skep_silence{instance="loud", check="gateway-certificate", object="quiet"}', values: '1x60'}
      - {series: 'skep_silence{instance="other", check="gateway-certificate", object="quiet"}', values: '1x60'}
      - {series: 'skep_managers', values: '1x60'}
    promql_expr_test:
      - expr: count by (instance, certificate) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples:
          - {labels: '{instance="loud"}', value: 6}
          - {labels: '{certificate="loud"}', value: 1}

  - name: a route and a job fail. A node's own finding has its own rule, and a backup fails only briefly
    interval: 1m
    input_series:
      - {series: 'skep_health_issue{check="gateway-route", object="web"}', values: '1x30'}
      - {series: 'skep_service_tasks_desired{service="web", mode="replicated"}', values: '1x30'}
      - {series: 'skep_health_issue{check="service", object="dump"}', values: '1x30'}
      - {series: 'skep_health_issue{check="clock", object="one"}', values: '1x30'}
      - {series: 'skep_node_degraded{node="one"}', values: '1x30'}
      - {series: 'skep_health_issue{check="volume-backup", object="db"}', values: '1x2 stale'}
      - {series: 'skep_managers', values: '1x30'}
    promql_expr_test:
      - expr: count by (alertname, object) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SkepHealthIssue", object="web"}', value: 1}
          - {labels: '{alertname="SkepHealthIssue", object="dump"}', value: 1}
          - {labels: '{alertname="SkepNodeDegraded"}', value: 1}
