# Headers for safety, and a redirect of calendars by a pattern.
# ask https://cloud.example.com/ = 200 strict-transport-security: max-age=15552000; includeSubDomains
# ask https://cloud.example.com/ = 200 x-powered-by: nobody
# ask https://cloud.example.com/.well-known/caldav = 301 https://cloud.example.com/remote.php/dav/
# ask https://cloud.example.com/request = 200 x-scheme: https
version: "3.8"
services:
  app:
    image: skep-test
    networks: [public]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.routers.cloud.rule=Host(`cloud.example.com`)
        - traefik.http.routers.cloud.entrypoints=websecure
        - traefik.http.routers.cloud.tls=true
        - traefik.http.routers.cloud.middlewares=cloud-dav,cloud-headers
        - traefik.http.middlewares.cloud-dav.redirectregex.permanent=true
        - traefik.http.middlewares.cloud-dav.redirectregex.regex=https://(.*)/.well-known/(?:card|cal)dav
        - traefik.http.middlewares.cloud-dav.redirectregex.replacement=https://$${1}/remote.php/dav/
        - traefik.http.middlewares.cloud-headers.headers.stsSeconds=15552000
        - traefik.http.middlewares.cloud-headers.headers.stsIncludeSubdomains=true
        - traefik.http.middlewares.cloud-headers.headers.customresponseheaders.X-Powered-By=nobody
        - traefik.http.middlewares.cloud-headers.headers.customrequestheaders.X-Scheme=https
        - traefik.http.services.cloud.loadbalancer.server.port=80
networks:
  public:
    external: true
