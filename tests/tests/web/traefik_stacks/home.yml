# A service on the network host, and no traefik.enable: requests go to the address of the task's node.
# always http://home.example.com/ = 200 hostname
version: "3.8"
services:
  assistant:
    image: skep-test
    command: skep-testbox serve --port 8123
    networks: [host]
    deploy:
      labels:
        - traefik.http.routers.home.rule=Host(`home.example.com`)
        - traefik.http.services.home.loadbalancer.server.port=8123
networks:
  host:
    external: true
