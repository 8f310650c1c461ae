# A cookie that keeps clients at their task, the name without www, and a small limit for uploads.
# ask https://www.shop.example.net/cart = 301 https://shop.example.net/cart
# ask https://shop.example.net/cart = 200 set-cookie: seat=
# ask https://shop.example.net/ -d 0123456789012345678901234567890123456789 = 413
version: "3.8"
services:
  app:
    image: skep-test
    networks: [public]
    deploy:
      replicas: 2
      labels:
        - traefik.enable=true
        - traefik.http.routers.shopnet.rule=Host(`shop.example.net`) || Host(`www.shop.example.net`)
        - traefik.http.routers.shopnet.entrypoints=websecure
        - traefik.http.routers.shopnet.tls=true
        - traefik.http.routers.shopnet.middlewares=no-www,small
        - traefik.http.middlewares.no-www.redirectregex.regex=^https?://www\.(.+)
        - traefik.http.middlewares.no-www.redirectregex.replacement=https://$${1}
        - traefik.http.middlewares.no-www.redirectregex.permanent=true
        - traefik.http.middlewares.small.buffering.maxrequestbodybytes=32
        - traefik.http.services.shopnet.loadbalancer.server.port=80
        - traefik.http.services.shopnet.loadbalancer.sticky.cookie=true
        - traefik.http.services.shopnet.loadbalancer.sticky.cookie.name=seat
networks:
  public:
    external: true
