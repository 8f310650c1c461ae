apiVersion: 1
providers:
  - name: Skep
    options:
      path: /etc/grafana/skep
