# Two routers, one for the redirect by a middleware that Traefik's own stack defines.
# ask http://rocks.example.com/x = 301 https://rocks.example.com/x
# ask https://rocks.example.com/x = 200 hostname
version: "3.8"
services:
  web:
    image: skep-test
    networks: [public]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.docker.network=public
        - traefik.constraint-label=public
        - traefik.http.routers.rocks-http.rule=Host(`rocks.example.com`)
        - traefik.http.routers.rocks-http.entrypoints=http
        - traefik.http.routers.rocks-http.middlewares=https-redirect
        - traefik.http.routers.rocks-https.rule=Host(`rocks.example.com`)
        - traefik.http.routers.rocks-https.entrypoints=https
        - traefik.http.routers.rocks-https.tls=true
        - traefik.http.routers.rocks-https.tls.certresolver=le
        - traefik.http.services.rocks.loadbalancer.server.port=80
networks:
  public:
    external: true
