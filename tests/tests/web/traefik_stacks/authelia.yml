# Another service says who gets in. The middleware is in Traefik's file, so the swarm has it as a shared one.
# ask https://photos.example.com/ = 200 hostname
# ask https://locked.example.com/ = 503
version: "3.8"
services:
  auth:
    image: skep-test
    networks: [public]
  photos:
    image: skep-test
    networks: [public]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.routers.photos.rule=Host(`photos.example.com`)
        - traefik.http.routers.photos.tls=true
        - traefik.http.routers.photos.middlewares=forward-auth@file
        - traefik.http.services.photos.loadbalancer.server.port=80
  locked:
    image: skep-test
    networks: [public]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.routers.locked.rule=Host(`locked.example.com`)
        - traefik.http.routers.locked.tls=true
        - traefik.http.routers.locked.middlewares=not-there@file
        - traefik.http.services.locked.loadbalancer.server.port=80
networks:
  public:
    external: true
