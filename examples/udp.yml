# A UDP service: CoreDNS responds to each query with the client's address.
# The client must not be in one of the swarm's subnets.
#
#   docker stack deploy -c udp.yml udp
#   dig -p 1053 @NODE example.com
version: "3.8"
services:
  dns:
    image: coredns/coredns
    command: ["-conf", "/Corefile"]
    ports: ["1053:1053/udp"]
    configs:
      - {source: corefile, target: /Corefile}
    deploy:
      replicas: 2
      labels:
        skep.ingress.allow: ${ALLOW:-10.0.0.0/8,172.16.0.0/12,192.168.0.0/16}
configs:
  corefile:
    file: ./config/Corefile
