//! Generates the options of each kind of object. An object has at most one alternative of each group.

use crate::random::Random;

type Groups = &'static [&'static [&'static str]];

const SOCKET: &[&str] = &[
    "--mount type=bind,source=/var/run/docker.sock,target=/var/run/docker.sock",
    "--mount type=bind,source=/var/run/docker.sock,target=/docker.sock,readonly",
];

pub const OVERLAYS: Groups = &[
    &["--attachable"],
    &["--internal"],
    &["--label a=b", "--label empty="],
    &["--opt com.docker.network.driver.mtu=1400", "--opt encrypted"],
    &[
        "--subnet 10.77.0.0/24",
        "--subnet 10.77.0.0/24 --gateway 10.77.0.9",
        "--subnet 10.77.0.0/24 --ip-range 10.77.0.128/25",
        "--subnet 10.77.0.0/24 --aux-address router=10.77.0.5",
        "--subnet 10.77.0.0/24 --subnet 10.78.0.0/24",
    ],
];

pub const BRIDGES: Groups = &[&["--attachable"], &["--internal"], &["--label a=b"]];

/// The options of secrets and configs.
pub const PAYLOADS: Groups = &[
    &["--label a=b", "--label empty="],
    &["--label com.docker.stack.namespace=shop"],
    &["--template-driver golang"],
];

/// The options of `docker node update`.
pub const NODES: Groups = &[
    &["--label-add zone=a", "--label-add zone="],
    &["--label-add com.example.disk=ssd"],
    &["--availability pause", "--availability active"],
    &["--role manager"],
];

/// The options of `docker swarm update`.
pub const SWARMS: Groups = &[
    &["--task-history-limit 0", "--task-history-limit 7"],
    &["--cert-expiry 1000h"],
    &["--dispatcher-heartbeat 7s"],
    &["--snapshot-interval 5000"],
    &["--max-snapshots 2"],
];

/// Real Swarm runs here without IPVS, so no service has a virtual IP or a port in the routing mesh.
pub const SERVICES: Groups = &[
    &[
        "--network app",
        "--network name=app,alias=db --network back",
        "--network host",
    ],
    &[
        "--publish mode=host,target=80",
        "--publish mode=host,target=80,published=18098,protocol=udp",
    ],
    &["--mode global", "--replicas 1 --replicas-max-per-node 2"],
    &[
        "--hostname {{.Task.Slot}}-{{.Service.Name}}",
        "--env SLOT={{.Task.Slot}} --env EMPTY=",
    ],
    &[
        "--dns 192.0.2.53",
        "--dns-search example.test --dns-option ndots:2",
    ],
    &["--host db:192.0.2.9"],
    &[
        "--secret kept",
        "--secret source=kept,target=/etc/key,uid=7,mode=0400",
    ],
    &["--config kept"],
    &[
        "--mount type=volume,target=/data",
        "--mount type=volume,source=sent,target=/data,volume-nocopy,volume-label=a=b",
        "--mount type=tmpfs,target=/data,tmpfs-size=1m",
    ],
    SOCKET,
    &[
        "--limit-memory 64m --reserve-cpu 0.1",
        "--limit-pids 100 --ulimit nofile=1024:2048",
    ],
    &["--health-cmd true --health-interval 1s", "--no-healthcheck"],
    &["--label traefik.enable=false --container-label a=b"],
    &["--constraint node.role==manager --placement-pref spread=node.labels.zone"],
    &[
        "--update-order start-first --update-failure-action rollback",
        "--rollback-parallelism 0",
    ],
    &["--restart-condition on-failure --restart-max-attempts 3 --restart-window 1m"],
    &[
        "--read-only --workdir /tmp",
        "--cap-add NET_ADMIN --cap-drop MKNOD",
    ],
    &["--log-driver json-file --log-opt max-size=1m"],
];

/// The network that a container starts on.
pub const FIRST_NETWORKS: &[&str] = &[
    "--network app",
    "--network app --network-alias db",
    "--network app --ip 10.79.0.99",
    "--network app --link peer:db",
    "--network bridge",
    "--network plain --network-alias db",
];

/// The arguments of `docker network connect` for a running container.
pub const FURTHER_NETWORKS: Groups = &[&["back", "--alias cache back", "--ip 10.80.0.99 back"], &["side"]];

pub const CONTAINERS: Groups = &[
    &[
        "--publish 18099:80",
        "--publish 127.0.0.1::80/udp",
        "--expose 81 --publish-all",
    ],
    &["--hostname box", "--hostname box --domainname example.test"],
    &[
        "--dns 192.0.2.53",
        "--dns-search example.test --dns-option ndots:2",
    ],
    &[
        "--add-host db:192.0.2.9",
        "--add-host host.docker.internal:host-gateway",
    ],
    &["--restart always", "--restart on-failure:2"],
    &["--volume sent:/data", "--volume /data", "--tmpfs /data"],
    &[
        SOCKET[0],
        SOCKET[1],
        "--volume /var/run/docker.sock:/var/run/docker.sock:ro",
    ],
    &["--label a=b", "--label com.docker.compose.project=shop"],
    &["--read-only", "--cap-add NET_ADMIN", "--memory 64m"],
    &["--health-cmd true --health-interval 1s"],
];

/// Takes an alternative from about half of the groups.
pub fn generate(random: &mut Random, groups: Groups) -> Vec<&'static str> {
    let mut options = Vec::new();
    for group in groups {
        if random.chance(50) {
            options.push(*random.choose(group));
        }
    }
    options
}
