# Uses most of what a stack file can say, for the test of `skep stack export`. Only the tasks of `web` run.
version: "3.13"
services:
  web:
    image: skep-test
    hostname: "web-{{.Task.Slot}}"
    environment:
      PRICE: "$$5 or $${MORE}"
      SWITCH: "on"
      OCTAL: "0755"
      EMPTY: ""
      LINES: "one\n\ttwo: \"2\" # \\ \u00fc \u2028 \e"
    labels: {tier: "no", "odd key": "1_000"}
    networks:
      front: {aliases: [www, shop]}
      outer:
    ports: ["18080:80", "18053:53/udp"]
    secrets:
      - {source: key, target: api.key, uid: "7", gid: "8", mode: 0440}
    configs:
      - {source: main, target: /etc/main.conf}
    volumes:
      - {type: tmpfs, target: /scratch, tmpfs: {size: 1048576}}
    stop_grace_period: 1s500ms
    deploy:
      replicas: 2
      labels: {skep.drain: 0s}
      update_config: {parallelism: 0, delay: 1m30s, order: start-first, failure_action: rollback, max_failure_ratio: 0.1, monitor: 2s}
      rollback_config: {parallelism: 2}
      restart_policy: {condition: on-failure, delay: 0s, max_attempts: 3, window: 2h}
      placement:
        constraints: [node.platform.os == linux]
        preferences: [{spread: node.labels.zone}]
        max_replicas_per_node: 1
  idle:
    image: busybox:latest
    entrypoint: [sh, -c]
    command: ["echo $$HOME", "yes", ""]
    user: "1:2"
    working_dir: /tmp
    init: false
    tty: true
    stdin_open: true
    read_only: true
    stop_signal: SIGINT
    cap_add: [NET_ADMIN]
    cap_drop: [CHOWN, MKNOD]
    sysctls: {net.core.somaxconn: 99}
    ulimits: {nofile: {soft: 100, hard: 200}, core: {soft: 0, hard: 0}}
    dns: [192.0.2.53]
    dns_search: [example.org]
    extra_hosts: ["b.example:2001:db8::1", "a.example:192.0.2.1"]
    logging: {driver: json-file, options: {max-size: 1m}}
    healthcheck: {test: "true", interval: 5s, timeout: 250ms, retries: 2, start_period: 1m, start_interval: 1s}
    volumes:
      - {type: volume, source: data, target: /data, volume: {nocopy: true}}
      - named:/named:ro
      - foreign:/foreign
      - /anonymous
      - {type: bind, source: /etc, target: /host, read_only: true, bind: {propagation: rslave}}
    ports:
      - {target: 80, mode: host}
    deploy:
      replicas: 0
      endpoint_mode: dnsrr
      resources:
        limits: {cpus: "1.5", memory: 64M, pids: 50}
        reservations:
          cpus: "0.001"
          memory: "10000001"
          generic_resources: [{discrete_resource_spec: {kind: gpu, value: 2}}]
  agent:
    image: skep-test
    networks: [host]
    healthcheck: {disable: true}
    deploy:
      mode: global
      placement: {constraints: [node.labels.absent == true]}
  job:
    image: skep-test
    deploy:
      mode: replicated-job
      replicas: 2
      placement: {constraints: [node.labels.absent == true]}
networks:
  front:
    attachable: true
    labels: {side: front}
    ipam: {config: [{subnet: 10.77.0.128/25}]}
  outer: {external: true, name: exported-outer}
  host: {external: true}
volumes:
  data: {labels: {keep: "yes"}, driver: local, driver_opts: {type: tmpfs, device: tmpfs}}
  named: {name: "exported-{{.Task.Slot}}"}
  foreign: {external: true}
secrets:
  key: {file: ./rich.secret}
configs:
  main: {file: ./rich.secret}
