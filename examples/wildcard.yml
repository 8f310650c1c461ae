# One service for every host under apps.example.com, with a wildcard certificate.
# token.txt contains a Cloudflare API token. Replace the domain with your own.
#
#   skep gateway dns-challenge set example.com --cloudflare token.txt
#   skep gateway on --email you@example.com --wildcard '*.apps.example.com'
#   DOMAIN=apps.example.com docker stack deploy -c wildcard.yml wildcard
version: "3.8"
services:
  web:
    image: traefik/whoami
    deploy:
      labels:
        skep.http.port: "80"
        skep.http.routers.wildcard.rule: Host(`*.${DOMAIN:-apps.example.com}`)
        skep.http.routers.wildcard.tls: "true"
