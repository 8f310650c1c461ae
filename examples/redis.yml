# A Redis cache on an encrypted network. It needs UDP 7947 and 7948 between the nodes.
# Other stacks join the network cache_private and connect to redis:6379, without a password.
#
#   docker stack deploy -c redis.yml cache
version: "3.8"
services:
  redis:
    image: redis:7-alpine
    command: ["redis-server", "--maxmemory", "128mb", "--maxmemory-policy", "allkeys-lru"]
    networks: [private]
    volumes: ["data:/data"]
    deploy:
      labels:
        # If its node fails, the cache starts on another one, with empty or old data.
        skep.volume.affinity: "false"
        skep.volume.backup: "false"
networks:
  private:
    driver: overlay
    internal: true
    driver_opts:
      encrypted: ""
volumes:
  data:
