# This stack and right.yml use the same names: auth and web. Each must get its own. Here, auth lets everybody in. The gateway joins
# the stack's own network for it.
# always http://left.example.com/ = 200 "task":"left"
version: "3.8"
services:
  auth:
    image: skep-test
  web:
    image: skep-test
    environment: [TASK=left]
    networks: [default, public]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.docker.network=public
        - traefik.http.routers.left.rule=Host(`left.example.com`)
        - traefik.http.routers.left.middlewares=auth
        - traefik.http.middlewares.auth.forwardauth.address=http://auth/
        - traefik.http.services.web.loadbalancer.server.port=80
networks:
  public:
    external: true
