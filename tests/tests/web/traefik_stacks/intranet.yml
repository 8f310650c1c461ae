# Only clients of the office get in: the test's client is none.
# ask https://intranet.example.com/ = 403
# ask https://office.example.com/ = 200 hostname
version: "3.8"
services:
  wiki:
    image: skep-test
    networks: [public]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.services.wiki.loadbalancer.server.port=80
        - traefik.http.routers.wiki.rule=Host(`intranet.example.com`)
        - traefik.http.routers.wiki.tls=true
        - traefik.http.routers.wiki.middlewares=lan
        - traefik.http.middlewares.lan.ipwhitelist.sourcerange=10.1.0.0/16, 172.16.0.0/12
        - traefik.http.routers.office.rule=Host(`office.example.com`)
        - traefik.http.routers.office.tls=true
        - traefik.http.routers.office.middlewares=office
        - traefik.http.middlewares.office.ipallowlist.sourcerange=192.168.50.0/24
networks:
  public:
    external: true
