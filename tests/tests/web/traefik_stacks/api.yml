# Two services on one host, told apart by the path, which one of them does not see.
# ask http://both.example.com/ = 200 hostname
# ask http://both.example.com/request = 200 GET /request
# ask http://both.example.com/api/v1/request = 200 GET /v1/request
version: "3.8"
services:
  front:
    image: skep-test
    networks: [public]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.routers.front.rule=Host(`both.example.com`)
        - traefik.http.routers.front.entrypoints=web
        - traefik.http.services.front.loadbalancer.server.port=80
  api:
    image: skep-test
    networks: [public]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.routers.api.rule=Host(`both.example.com`) && PathPrefix(`/api`)
        - traefik.http.routers.api.entrypoints=web
        - traefik.http.routers.api.middlewares=api-strip
        - traefik.http.middlewares.api-strip.stripprefix.prefixes=/api
        - traefik.http.services.api.loadbalancer.server.port=80
networks:
  public:
    external: true
