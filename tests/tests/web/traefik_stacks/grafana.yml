# A password by htpasswd's apr1, with the dollars doubled.
# ask https://grafana.example.com/ = 401
# ask https://grafana.example.com/ -u admin:wrong = 401
# ask https://grafana.example.com/ -u admin:secret = 200 hostname
version: "3.8"
services:
  grafana:
    image: skep-test
    networks: [public]
    deploy:
      labels:
        traefik.enable: "true"
        traefik.http.routers.grafana.rule: Host(`grafana.example.com`)
        traefik.http.routers.grafana.tls: "true"
        traefik.http.routers.grafana.middlewares: grafana-auth
        traefik.http.middlewares.grafana-auth.basicauth.users: admin:$$apr1$$abcdefgh$$h9FWgUz3n9YxylKLlR5SQ/
        traefik.http.services.grafana.loadbalancer.server.port: "80"
networks:
  public:
    external: true
