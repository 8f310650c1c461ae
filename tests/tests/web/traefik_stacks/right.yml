# See left.yml. Here, auth has no task, so nobody gets in.
# always http://right.example.com/ = 500
version: "3.8"
services:
  auth:
    image: skep-test
    networks: [public]
    deploy:
      replicas: 0
  web:
    image: skep-test
    networks: [public]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.routers.right.rule=Host(`right.example.com`)
        - traefik.http.routers.right.middlewares=auth
        - traefik.http.middlewares.auth.forwardauth.address=http://auth/
        - traefik.http.services.web.loadbalancer.server.port=80
networks:
  public:
    external: true
