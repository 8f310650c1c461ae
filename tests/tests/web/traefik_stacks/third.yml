# This stack has no auth of its own, and two other stacks have one on its network.
# ask http://third.example.com/ = 503
# list the name `auth` is ambiguous: it can mean authelia_auth or right_auth
version: "3.8"
services:
  web:
    image: skep-test
    networks: [public]
    deploy:
      replicas: 0
      labels:
        - traefik.enable=true
        - traefik.http.routers.third.rule=Host(`third.example.com`)
        - traefik.http.routers.third.middlewares=auth
        - traefik.http.middlewares.auth.forwardauth.address=http://auth/
        - traefik.http.services.web.loadbalancer.server.port=80
networks:
  public:
    external: true
