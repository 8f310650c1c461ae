# One router with TLS, a resolver of any name, and two networks.
# ask https://blog.example.com/ = 200 hostname
# ask http://blog.example.com/a?b=c = 301 https://blog.example.com/a?b=c
version: "3.8"
services:
  app:
    image: skep-test
    networks: [public, default]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.docker.network=public
        - traefik.http.routers.blog.rule=Host(`blog.example.com`)
        - traefik.http.routers.blog.entrypoints=websecure
        - traefik.http.routers.blog.tls.certresolver=letsencryptresolver
        - traefik.http.services.blog.loadbalancer.server.port=80
networks:
  public:
    external: true
