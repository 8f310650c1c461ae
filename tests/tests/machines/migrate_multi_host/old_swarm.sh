# Deploys eleven stacks in a Docker swarm of machine1, machine2 (managers) and machine3 (a worker). Runs on machine1, with $registry set.
# Docker's routing mesh needs IPVS, which some kernels lack. So the ports that must respond on both sides are in host mode.
mkdir -p /root/payloads && cd /root/payloads

# Deploys the stack $1, with the services and other sections on standard input.
deploy() { { echo 'version: "3.8"'; cat; } | docker stack deploy --with-registry-auth --resolve-image never --compose-file - "$1"; }
# New tasks start only on these hosts, and no constraint keeps them there.
only_on() {
    for host in machine1 machine2 machine3; do
        case " $* " in *" $host "*) availability=active ;; *) availability=pause ;; esac
        until docker node update --availability $availability $host; do sleep 0.5; done
    done
}
is_placed() { until [ -n "$(docker service ps --format '{{.Node}}' "$1")" ]; do sleep 0.1; done; }
idle='image: busybox, init: true, command: sleep 100000'
database='image: busybox, init: true, command: sh -c "echo started >>/data/log; exec sleep 100000", volumes: ["data:/data"]'

for number in $(seq 20); do
    head -c $((number * 97)) /dev/urandom >"secret$number"
    head -c $((number * 89)) /dev/urandom >"config$number"
    docker secret create "secret$number" "secret$number"
    docker config create "config$number" "config$number"
done
docker network create --driver overlay shared
docker node update --label-add disk=fast machine2

only_on machine3
deploy shop <<END
services: {db: {$database}}
volumes: {data: {}}
END
is_placed shop_db

only_on machine2
deploy wiki <<END
services: {db: {$database}}
volumes: {data: {}}
END
is_placed wiki_db
# All hosts have this directory.
deploy files <<END
services: {app: {image: busybox, init: true, command: sh -c "touch /files/used; exec sleep 100000", volumes: ["/root/files:/files"]}}
END
is_placed files_app

# The other hosts have never pulled this image.
only_on machine1
deploy private <<END
services: {app: {image: "$registry/app:1", init: true, command: sleep 100000}}
END
is_placed private_app

only_on machine1 machine2 machine3
deploy web <<END
services:
  proxy: {image: skep-test, deploy: {mode: global}, ports: [{target: 80, published: 8001, mode: host}]}
  app: {image: skep-test, ports: ["8003:80"]}
networks: {default: {driver_opts: {encrypted: ""}}}
END
deploy monitor <<END
services: {agent: {image: skep-test, deploy: {mode: global}, ports: [{target: 80, published: 8002, mode: host}]}}
END
deploy vault <<END
services: {app: {$idle, networks: [shared], secrets: [$(seq -s, -f secret%g 20)], configs: [$(seq -s, -f config%g 19)]}}
networks: {shared: {external: true}}
secrets: {$(seq -s, -f 'secret%g: {external: true}' 20)}
configs: {$(seq -s, -f 'config%g: {external: true}' 19)}
END
deploy spare <<END
services: {app: {$idle, networks: [shared], deploy: {replicas: 0}}}
networks: {shared: {external: true}}
END
deploy admin <<END
services: {app: {$idle, deploy: {placement: {constraints: [node.role==manager]}}}}
END
deploy pinned <<END
services: {app: {$idle, deploy: {placement: {constraints: [node.id==$(docker node inspect --format '{{.ID}}' machine2), node.labels.disk==fast]}}}}
END
# The stack files of this CLI have no jobs.
docker service create --detach --name once_job --label com.docker.stack.namespace=once --mode replicated-job --no-resolve-image \
    --mount type=bind,source=/root/jobs,target=/jobs busybox sh -c 'echo ran >>/jobs/log'
