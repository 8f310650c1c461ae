# Traefik v2: several hosts in one rule, and a named pattern.
# ask http://one.example.org/ = 200 hostname
# ask http://two.example.org/ = 200 hostname
# ask http://pr-17.preview.example.org/ = 200 hostname
# ask http://pr-x.preview.example.org/ = 404
version: "3.7"
services:
  app:
    image: skep-test
    networks: [public]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.routers.v2.rule=Host(`one.example.org`, `two.example.org`) || HostRegexp(`pr-{number:[0-9]+}.preview.example.org`)
        - traefik.http.routers.v2.entrypoints=web
        - traefik.http.services.v2.loadbalancer.server.port=80
networks:
  public:
    external: true
