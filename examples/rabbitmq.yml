# A RabbitMQ cluster of three members. Use quorum queues to replicate messages.
# Check with `skep ps` that the members run on different nodes. Update one member at a time.
# Other stacks join the network rabbitmq_default and connect to rabbit1, rabbit2 or rabbit3 on port 5672.
# For the management interface, run: skep forward rabbitmq_rabbit1 15672
#
#   openssl rand -hex 32 | tr -d '\n' | docker secret create rabbitmq_cookie -
#   printf 'default_user = admin\ndefault_pass = YOUR-PASSWORD\n' | docker secret create rabbitmq_user -
#   docker stack deploy -c rabbitmq.yml rabbitmq
version: "3.8"
x-member: &member
  image: rabbitmq:4-management
  configs:
    - {source: cluster, target: /etc/rabbitmq/conf.d/20-cluster.conf}
  secrets:
    - {source: rabbitmq_cookie, target: /var/lib/rabbitmq/.erlang.cookie, uid: "999", gid: "999", mode: 0400}
    - {source: rabbitmq_user, target: /etc/rabbitmq/conf.d/30-user.conf, uid: "999", gid: "999", mode: 0400}
  user: "999:999"
  stop_grace_period: 1m
  deploy:
    endpoint_mode: dnsrr
    labels:
      # RabbitMQ replicates its own data. An old disk could break the cluster.
      skep.volume.backup: "false"
      skep.volume.replication: "false"
services:
  rabbit1:
    <<: *member
    hostname: rabbit1
    volumes: ["data1:/var/lib/rabbitmq"]
  rabbit2:
    <<: *member
    hostname: rabbit2
    volumes: ["data2:/var/lib/rabbitmq"]
  rabbit3:
    <<: *member
    hostname: rabbit3
    volumes: ["data3:/var/lib/rabbitmq"]
volumes:
  data1:
  data2:
  data3:
configs:
  cluster:
    file: ./config/rabbitmq.conf
secrets:
  rabbitmq_cookie:
    external: true
  rabbitmq_user:
    external: true
