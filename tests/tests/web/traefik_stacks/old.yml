# Traefik v1. It is not served, and 'skep gateway ls' has the labels to write instead.
# ask http://old.example.com/ = 404
# list traefik.http.routers.
version: "3.3"
services:
  app:
    image: skep-test
    networks: [public]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.port=80
        - traefik.frontend.rule=Host:old.example.com
networks:
  public:
    external: true
