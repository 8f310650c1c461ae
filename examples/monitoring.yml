# Prometheus on port 9090, and Grafana on port 3000 (user: admin).
# Deploy it on a manager: the rules and dashboards come from Skep's package.
#
#   skep metrics on
#   printf %s 'YOUR PASSWORD' | docker secret create grafana_password -
#   docker stack deploy -c monitoring.yml monitoring
version: "3.8"
services:
  prometheus:
    image: prom/prometheus
    ports: ["9090:9090"]
    volumes: ["prometheus:/prometheus"]
    configs:
      - {source: prometheus, target: /etc/prometheus/prometheus.yml}
      - {source: rules, target: /etc/prometheus/skep.rules.yml}
    deploy:
      labels:
        skep.ingress.allow: ${ALLOW:-10.0.0.0/8,172.16.0.0/12,192.168.0.0/16}
  grafana:
    image: grafana/grafana
    ports: ["3000:3000"]
    environment:
      GF_SECURITY_ADMIN_PASSWORD__FILE: /run/secrets/grafana_password
    secrets: [grafana_password]
    volumes: ["grafana:/var/lib/grafana"]
    configs:
      - {source: datasource, target: /etc/grafana/provisioning/datasources/skep.yml}
      - {source: dashboards, target: /etc/grafana/provisioning/dashboards/skep.yml}
      - {source: nodes, target: /etc/grafana/skep/nodes.json}
      - {source: services, target: /etc/grafana/skep/services.json}
    deploy:
      labels:
        skep.ingress.allow: ${ALLOW:-10.0.0.0/8,172.16.0.0/12,192.168.0.0/16}
volumes:
  prometheus:
  grafana:
secrets:
  grafana_password:
    external: true
configs:
  prometheus:
    file: ./config/prometheus.yml
  datasource:
    file: ./config/grafana-datasource.yml
  dashboards:
    file: ./config/grafana-dashboards.yml
  rules:
    file: /usr/share/skep/prometheus/skep.rules.yml
  nodes:
    file: /usr/share/skep/grafana/skep-nodes.json
  services:
    file: /usr/share/skep/grafana/skep-services.json
