# One service with two ports, each with a router of its own.
# ask https://portainer.example.com/ = 200 hostname
# ask https://edge.example.com/ = 502
version: "3.8"
services:
  portainer:
    image: skep-test
    networks: [public]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.routers.frontend.rule=Host(`portainer.example.com`)
        - traefik.http.routers.frontend.entrypoints=websecure
        - traefik.http.routers.frontend.service=frontend
        - traefik.http.routers.frontend.tls.certresolver=leresolver
        - traefik.http.services.frontend.loadbalancer.server.port=80
        - traefik.http.routers.edge.rule=Host(`edge.example.com`)
        - traefik.http.routers.edge.entrypoints=websecure
        - traefik.http.routers.edge.service=edge
        - traefik.http.routers.edge.tls.certresolver=leresolver
        # Nothing listens there.
        - traefik.http.services.edge.loadbalancer.server.port=8000
networks:
  public:
    external: true
