# A website with HTTPS and zero-downtime updates.
#
#   skep gateway on --email you@example.com    # without --email: a self-signed certificate
#   DOMAIN=www.example.com docker stack deploy -c website.yml website
version: "3.8"
services:
  web:
    image: nginx:alpine
    healthcheck:
      test: ["CMD", "wget", "-q", "--spider", "http://127.0.0.1/"]
      interval: 5s
    deploy:
      replicas: 3
      update_config:
        order: start-first
        failure_action: rollback
      labels:
        skep.drain: 30s
        skep.rebalance: "true"
        skep.http.port: "80"
        skep.http.routers.website.rule: Host(`${DOMAIN:-www.example.com}`)
        skep.http.routers.website.tls: "true"
