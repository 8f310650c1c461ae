# Alerts for a swarm of Skep. In prometheus.yml:  rule_files: [/usr/share/skep/prometheus/skep.rules.yml]
groups:
  - name: skep
    rules:
      - alert: SkepNoManager
        expr: absent(skep_managers)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus scrapes no manager of the swarm
          description: >-
            The other alerts cannot fire until then. 'skep status' on a manager shows whether it works, 'skep metrics status' whether it serves metrics.
      - alert: SkepNoLeader
        expr: max(skep_raft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The swarm accepts no changes and replaces no tasks, because it has no leader
          description: >-
            Containers keep running. Start the managers that are down: more than half of all managers must be reachable. 'skep status' on a manager names those
            that are not. If they will not return, see /usr/share/doc/skep/docs/guides/disaster-recovery.md.
      - alert: SkepQuorumAtRisk
        expr: >-
          max(skep_managers_failure_tolerance) == 0 and max(skep_managers_reachable) < max(skep_managers) and max(skep_raft_has_leader) == 1
          unless on () skep_silence{check="managers"}
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: If one more manager fails, the swarm accepts no changes
          description: >-
            'skep status' on a manager names those that do not respond. Start them, or promote other nodes with 'docker node promote'.
      # The managers have no such issue for a drained node that nothing depends on.
      - alert: SkepNodeDown
        expr: max by (node) (label_replace(skep_health_issue{check="node-down"}, "node", "$1", "object", "(.*)"))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} is down"
          description: >-
            Its tasks run on other nodes if they may. If the host is up, 'skep doctor' on it shows why it cannot reach the managers.
      - alert: SkepNodeDegraded
        expr: max by (node) (skep_node_degraded) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Something does not work on node {{ $labels.node }}"
          description: "It may get no new tasks. 'skep doctor' on it shows the problem and how to fix it."
      # Each task that an update replaces is away for a while. The managers have no issue while a task is starting.
      - alert: SkepServiceReplicasMismatch
        expr: >-
          max by (service) (skep_service_tasks_running{mode=~"replicated|global"})
          < max by (service) (skep_service_tasks_desired{mode=~"replicated|global"})
          and on (service) label_replace(skep_health_issue{check=~"service|early-crash|volume-duplicate"}, "service", "$1", "object", "(.*)")
          unless on (service) max by (service) (changes(skep_service_update_tasks_replaced[5m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Service {{ $labels.service }} lacks tasks: it runs {{ $value }}"
          description: "'skep explain {{ $labels.service }}' shows why."
      # More than the death of a node causes.
      - alert: SkepServiceCrashLooping
        expr: >-
          max by (service) (increase(skep_service_tasks_failed_total[15m]))
          > clamp_min(2 * max by (service) (skep_service_tasks_desired), 5)
          unless on (service) label_replace(skep_silence{check=~"service|crash-loop|early-crash"}, "service", "$1", "object", "(.*)")
        labels: {severity: warning}
        annotations:
          summary: "Tasks of service {{ $labels.service }} keep failing"
          description: "'docker service ps --no-trunc {{ $labels.service }}' shows their errors."
      - alert: SkepUpdateFailed
        expr: max by (service) (skep_service_update_failed) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The last update of service {{ $labels.service }} is paused or was rolled back, because tasks failed"
          description: "'docker service ps --no-trunc {{ $labels.service }}' shows their errors. Then update it again."
      - alert: SkepCronJobFailed
        expr: max by (service) (skep_service_run_failed) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The last run of service {{ $labels.service }} failed or was missed"
          description: "'skep cron ls {{ $labels.service }}' shows why. 'skep cron run {{ $labels.service }}' runs it now."
      # A third of their life is left when certificates are renewed.
      - alert: SkepCertificateExpiring
        expr: >-
          max by (names, certificate) (skep_gateway_certificate_expiry_timestamp_seconds) - time()
          < clamp_max(max by (names, certificate) (skep_gateway_certificate_expiry_timestamp_seconds - skep_gateway_certificate_start_timestamp_seconds) / 6, 14 * 86400)
          unless on (certificate) label_replace(skep_silence{check="gateway-certificate"}, "certificate", "$1", "object", "(.*)")
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The gateway's certificate for {{ $labels.names }} expires in {{ $value | humanizeDuration }}"
          description: >-
            'skep gateway certificate ls' shows why there is no new one. If the certificate is your own, replace it with 'skep gateway certificate set'.
      # The issues that have no rule of their own, such as a failing route, job or backup.
      - alert: SkepHealthIssue
        expr: >-
          max by (check, object) (
            skep_health_issue{check!~"managers|node-down|disk-full|service|crash-loop|early-crash|volume-duplicate|update|cron"}
            unless on (object) label_replace(skep_node_degraded == 1, "object", "$1", "node", "(.*)")
            or skep_health_issue{check="service"}
            unless on (object) label_replace(skep_service_tasks_desired{mode=~"replicated|global"}, "object", "$1", "service", "(.*)")
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The swarm has the finding {{ $labels.check }} {{ $labels.object }}"
          description: "'skep status --all' on a manager shows the problem and how to fix it."
      # The following rules take the maximum of each silence, because every manager reports it with its own instance label.
      # A fifth of its life is left at least when a node renews its certificate.
      - alert: SkepNodeCertificateExpiring
        expr: >-
          skep_node_certificate_expiry_timestamp_seconds - time()
          < (skep_node_certificate_expiry_timestamp_seconds - skep_node_certificate_start_timestamp_seconds) / 6
          unless on (instance) label_replace(max by (object) (skep_silence{check="certificate"}), "instance", "$1", "object", "(.*)")
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of node {{ $labels.instance }} expires in {{ $value | humanizeDuration }}, and was not renewed"
          description: "'skep doctor' on the node shows why. Most likely, it does not reach TCP port 2377 of the managers."
      - alert: SkepDiskNearlyFull
        expr: >-
          min by (instance) (skep_node_filesystem_available_bytes < clamp_max(skep_node_filesystem_size_bytes / 10, 5 * 1024 ^ 3))
          unless on (instance) label_replace(max by (object) (skep_silence{check="disk-full"}), "instance", "$1", "object", "(.*)")
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A disk of {{ $labels.instance }} is nearly full: {{ $value | humanize1024 }}B are free"
          description: >-
            When it is full, the node gets no new tasks. 'df -h /var/lib/docker /var/lib/skep' shows which disk it is, and 'docker system df' what
            Docker uses.
      # Half an hour must look like this, so that a large image or a backup does not count.
      - alert: SkepDiskFullSoon
        expr: >-
          min by (instance) (predict_linear(skep_node_filesystem_available_bytes[20m], 6 * 3600)) < 0
          unless on (instance) label_replace(max by (object) (skep_silence{check="disk-full"}), "instance", "$1", "object", "(.*)")
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "A disk of {{ $labels.instance }} will be full within 6 hours"
          description: "'docker system df' on the node shows what Docker needs, 'du -xh --max-depth 3 /var | sort -h' who else writes."
      - alert: SkepMemoryNearlyFull
        # An overloaded node misses scrapes. Without last_over_time, each miss would restart the wait.
        expr: >-
          last_over_time(skep_node_memory_available_bytes[5m]) / last_over_time(skep_node_memory_bytes[5m]) < 0.1
          unless on (instance) label_replace(max by (object) (skep_silence{check="memory"}), "instance", "$1", "object", "(.*)")
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the memory is free on {{ $labels.instance }}"
          description: "The kernel kills processes when nothing is left. 'skep stats' shows what each task needs; '--limit-memory' limits it."
      - alert: SkepHighCpuUsage
        expr: >-
          rate(skep_node_cpu_seconds_total[5m]) / last_over_time(skep_node_cpus[5m]) > 0.9
          unless on (instance) label_replace(max by (object) (skep_silence{check="cpu"}), "instance", "$1", "object", "(.*)")
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The processors of {{ $labels.instance }} are busy {{ $value | humanizePercentage }} of the time"
          description: "'skep stats' shows what each task needs."
      # Left out: what users forbid, and ARP requests that another node answers.
      - alert: SkepPacketsDropped
        expr: >-
          sum by (instance, reason) (rate(skep_dropped_packets_total{reason!~"banned|not_allowed|floating_ip_arp"}[5m])) > 10
          unless on (instance) label_replace(max by (object) (skep_silence{check="dropped-packets"}), "instance", "$1", "object", "(.*)")
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops {{ $value | humanize }} packets a second ({{ $labels.reason }})"
          description: "'skep net drops' on that node explains the reason, 'skep flows --verdict dropped' whose packets they are."
      # Two nodes held it within five minutes.
      - alert: SkepFloatingIpMoved
        expr: >-
          count by (address) (last_over_time(skep_floating_ip_active_since_timestamp_seconds[5m])) > 1
          unless on (address) label_replace(max by (object) (skep_silence{check="floating-ip"}), "address", "$1", "object", "(.*)")
        labels: {severity: info}
        annotations:
          summary: "Another node holds the floating IP {{ $labels.address }} now"
          description: "'skep floating-ip ls' shows which, and why."
