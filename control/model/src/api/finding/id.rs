//! The ids of all findings. They are a stable interface: users look up findings, silence them and route alerts
//! by id. The tables of `docs/reference/troubleshooting.md` are generated from this list.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Takes the sections of the reference page. Each finding has a variant, an id and a description in Markdown.
macro_rules! finding_ids {
    ($($section:literal { $($variant:ident = $id:literal: $description:literal,)* })*) => {
        /// The kind of a finding. It is serialized as its id, such as `peer-vxlan`.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(from = "String", into = "String")]
        pub enum FindingId {
            $($($variant,)*)*
            /// An id of a later version. It is shown and silenced like any other.
            Unrecognized(String),
        }

        impl FindingId {
            /// All ids that this version knows.
            pub const ALL: &[FindingId] = &[$($(FindingId::$variant,)*)*];

            /// The sections of the reference page. Each has a heading, and the id and description of its findings.
            pub const SECTIONS: &[(&str, &[[&str; 2]])] = &[$(($section, &[$([$id, $description],)*]),)*];

            pub fn as_str(&self) -> &str {
                match self {
                    $($(FindingId::$variant => $id,)*)*
                    FindingId::Unrecognized(id) => id,
                }
            }
        }
    };
}

finding_ids! {
    "The host" {
        Kernel = "kernel": "Linux is older than 6.1, or the agent lacks a capability for eBPF.",
        Vxlan = "vxlan": "The kernel has no VXLAN support.",
        Bpffs = "bpffs": "No bpf file system is mounted.",
        Cgroup2 = "cgroup2": "No cgroup2 file system is mounted. Processes on the host cannot reach published ports.",
        Commands = "commands": "`nft`, `iptables` or `nsenter` is missing.",
        Nft = "nft": "`nft` or the kernel rejects Skep's rules. The host may need a reboot after a kernel upgrade, or nftables is newer than Skep.",
        Disk = "disk": "Skep's or Docker's disk is read-only, or has less than 1 GB or 10,000 inodes free.",
        DiskSpeed = "disk-speed": "A small write takes 100 ms or more, which slows down managers.",
        Conntrack = "conntrack": "The kernel's connection table is 80 % full. When it is full, new connections fail.",
        Neighbours = "neighbours": "The kernel's ARP or IPv6 neighbour table is 80 % full. When it is full, new addresses are unreachable.",
        Time = "time": "No program synchronizes the clock.",
        PortsInUse = "ports-in-use": "Another program uses TCP 2377, UDP 7946 or UDP 4789.",
        RpFilter = "rp-filter": "Routing between nodes is asymmetric, and a strict `rp_filter` drops the packets.",
        Certificate = "certificate": "The node's certificate has expired, or soon will.",
    }
    "Docker" {
        Docker = "docker": "The Docker Engine does not respond.",
        DockerSocket = "docker-socket": "Skep has not taken Docker's socket, or cannot because of `-H unix://...` or a snap installation. `docker swarm init` would start Docker's own Swarm mode.",
        DockerTcp = "docker-tcp": "dockerd listens on TCP. Those clients bypass Skep.",
        DockerVersion = "docker-version": "The Engine is older than 20.10, or is one of 29.0.0 to 29.0.2, which crash with network plugins. A node with one of those three gets no new tasks.",
        DockerSwarm = "docker-swarm": "The Engine is in Swarm mode. [Migrate](../guides/migrate-from-swarm.md). **`docker swarm leave` on the last manager deletes all services, configs and secrets.**",
        DockerDataRoot = "docker-data-root": "Docker was restarted with a new data root, and tasks still write to their volumes in the old one. [Stop Docker](../guides/upgrade.md#stop-docker), copy these volumes again, and start it.",
        DockerSettings = "docker-settings": "`daemon.json` was already damaged when the agent first read it. Host ports stay closed until you correct the file, because [its settings](docker-settings.md) may restrict them. Or a host port [refuses IPv6 clients](../guides/ipv6.md#host-ports), because its container has no IPv6 address.",
        DockerLiveRestore = "docker-live-restore": "`live-restore` is off on Docker 26 or later, or on before 26. See [Restart Docker](../guides/upgrade.md#restart-docker).",
        DockerHealthChecks = "docker-health-checks": "A restart of an Engine before 26 with `live-restore` has ended the health checks of these containers. Their health no longer changes.",
        DockerPending = "docker-pending": "A restart of Docker has not applied a new `bip` or new log settings, because [containers kept running](../guides/upgrade.md#restart-docker).",
        DockerStorage = "docker-storage": "Docker uses the storage driver `vfs`, `native` or `devicemapper`.",
        DockerMemory = "docker-memory": "The kernel cannot limit memory, so `--limit-memory` has no effect.",
    }
    "The firewall" {
        FirewallPorts = "firewall-ports": "A rule blocks [ports between nodes](ports.md).",
        DockerRules = "docker-rules": "Docker's NAT rules are gone, for example after `nft flush ruleset`. Containers on Docker's bridges, such as tasks without a network, cannot reach other hosts until Docker restarts.",
        FirewallForward = "firewall-forward": "A rule drops outbound packets of containers, such as a `drop` policy in `/etc/nftables.conf`.",
        FirewallDns = "firewall-dns": "A rule drops DNS queries of containers to 169.254.1.53.",
        FirewallMesh = "firewall-mesh": "An nftables chain closes the routing mesh, whose new connections [pass this host's firewall](networking.md#docker-user-and-the-routing-mesh).",
        FirewallClosed = "firewall-closed": "A rule, such as a final `DROP` in `DOCKER-USER` or an nftables forward chain with `policy drop`, [closes all published ports](networking.md#docker-user-and-the-routing-mesh) of a node. The node keeps its tasks, and gets new ones. If you closed the ports on purpose, silence the finding.",
        UfwClosed = "ufw-closed": "A `deny` or `reject` rule of [ufw](networking.md#ufw) closes a published port to all outside clients of a node. If that is intended, silence the finding.",
        UfwRule = "ufw-rule": "Skep cannot apply a rule of [ufw](networking.md#ufw) exactly.",
        Unconfirmed = "unconfirmed": "This version would refuse clients that a port served before the upgrade. The port stays open until you run `skep ingress confirm` on that node.",
        FirewallUnreadable = "firewall-unreadable": "The doctor cannot read the rules.",
        GwbridgeFiltered = "gwbridge-filtered": "Docker's nftables backend filters [`docker_gwbridge`](networking.md#docker_gwbridge). Host ports are closed. So is the routing mesh, if the host has rules of its own. Disconnect all containers from that network.",
        IptablesVariants = "iptables-variants": "Rules exist in both iptables-legacy and iptables-nft.",
        DockerUser = "docker-user": "Some `DOCKER-USER` or SNAT rules [match fewer packets than in Swarm](networking.md#your-own-firewall-and-routing-rules), or IPv6 rules keep a port [closed to IPv6 clients](networking.md#docker-user-and-the-routing-mesh).",
    }
    "The agent" {
        Agent = "agent": "The agent [is not running](#skep-is-stopped).",
        Membership = "membership": "The node cannot rejoin its swarm, or is a leaving manager that waits for a leader.",
        Nat = "nat": "The node [assumed NAT](../guides/nat.md), but an interface now has its advertised address. Restart Skep.",
        Network = "network": "The node's network is not up. It gets no tasks.",
        Ipv4Only = "ipv4-only": "A service accepts [IPv6 clients](../guides/ipv6.md), but its tasks listen only on IPv4.",
        WrongPort = "wrong-port": "For five minutes, a running task has listened on none of its target ports in the routing mesh, or only on localhost. The service and these ports then fail, but not the node. Correct the port or the server's address, or remove the port. One open port is enough. Ports with `mode=host` and tasks with `NET_ADMIN` are not checked.",
        NetworkProblem = "network-problem": "A part of the network does not work, such as one published port. If the message says \"cannot update\", Skep keeps retrying that part, and still updates the others.",
        FlowTable = "flow-table": "The [connection table](limits.md#published-ports) is 80 % full, or was full in the last ten minutes.",
        Storage = "storage": "The agent cannot write to its directory. The node gets no new tasks. A manager stops until there is space.",
        Role = "role": "The node could not renew its certificate or change its role.",
        Session = "session": "No manager responds. Their [addresses may have changed](../guides/disaster-recovery.md#ip-addresses-have-changed).",
        Removed = "removed": "The node was removed from the swarm while it was away. It must leave before it can join again. After `docker node rm`, it stops its tasks and keeps its volumes. A node that a restored swarm does not know keeps its tasks.",
        Clock = "clock": "The clock differs from most others by a minute or more.",
        Locked = "locked": "The manager needs `docker swarm unlock`.",
        StoredState = "stored-state": "A state file is [missing or damaged](../guides/disaster-recovery.md#a-managers-data-is-old-or-damaged).",
        DamagedFile = "damaged-file": "A damaged file was replaced. Remove the saved copy.",
        Programs = "programs": "A program in `/usr/lib/skep` is missing, or has another version than the agent. The gateway, work on volumes, or `skep migrate` fails on this node. Only `skep doctor` reports this. Finish or repeat the installation.",
        RetainedData = "retained-data": "The data of a former manager [was retained](../guides/disaster-recovery.md#quorum-is-lost).",
        Manager = "manager": "The manager has stopped [to avoid losing changes](../guides/disaster-recovery.md#a-managers-data-is-old-or-damaged).",
        ManagerData = "manager-data": "The manager's disk [was rolled back, or lacks changes](../guides/disaster-recovery.md#a-managers-data-is-old-or-damaged).",
        Backup = "backup": "The last nightly backup failed. The next good backup, or `systemctl reset-failed skep-backup`, clears this.",
        Metrics = "metrics": "The node cannot serve metrics. The port may be in use.",
        Dashboard = "dashboard": "The manager cannot serve the dashboard. The port may be in use.",
        Leader = "leader": "This manager has no leader. If another manager has one, the finding says so: open TCP 2377 between the managers. Otherwise the quorum may be lost.",
    }
    "Between hosts" {
        PeerProbes = "peer-probes": "UDP 7946 is blocked, so failure detection does not work.",
        PeerVxlan = "peer-vxlan": "UDP 4789 is blocked, so overlay networks and published ports do not work.",
        PeerMtu = "peer-mtu": "Small packets arrive, but full-size ones do not.",
        PeerOffloads = "peer-offloads": "A network card damages the VXLAN packets of containers' TCP connections.",
        PeerWireguard = "peer-wireguard": "UDP 7947 or 7948 is blocked, so encrypted networks do not work.",
        PeerManager = "peer-manager": "A manager is unreachable on TCP 2377.",
        PeerNat = "peer-nat": "NAT changes a node's address to one that it did not advertise.",
        Unencrypted = "unencrypted": "Unencrypted networks [cross public addresses](../guides/encryption.md#public-networks).",
        PeerDuplicate = "peer-duplicate": "Two hosts have the same identity, because one is a clone.",
        Overlap = "overlap": "A host network and a swarm network have the same subnet.",
    }
    "The swarm" {
        Managers = "managers": "Some managers do not respond.",
        NodeDown = "node-down": "A node is down, or has not migrated yet. You may switch off a drained worker. It is reported only if a task waits for it, if it has a standby copy, or if it is an observer or witness that no other node can replace.",
        Node = "node": "Another node reports a problem that has no name of its own. Or a port, encryption or policy does not work on a node. You may have silenced the finding that names the cause.",
        NodeClaim = "node-claim": "A node reports an address, host name or WireGuard key [that is taken](../concepts/security.md#what-a-worker-reports).",
        ContainerName = "container-name": "A plain container has the name of a service or task on its network. Other nodes ignore that name.",
        Service = "service": "A service has too few running tasks, has a paused one, or its tasks cannot start or all crash early. Or a job has failed, cannot start, or has completed although it has a port or route.",
        CrashLoop = "crash-loop": "Three tasks of one slot have crashed within five minutes, but the last one ran for at least 10 s. If its replacement cannot start, the finding is `service`.",
        EarlyCrash = "early-crash": "Like `crash-loop`, but the last task ran for less than 10 s. If that holds for all slots, the finding is `service`. A task that is rejected, cannot run its command, or never becomes healthy counts for `service`.",
        FloatingIp = "floating-ip": "No node holds a floating IP, another host answers for it, its holder has no majority, or the provider has not moved it. Every 10 s, the holder checks whether another host answers for the address. If one does, the holder still keeps the address. The check skips addresses with a hook, and ignores routers with proxy ARP.",
        Dsr = "dsr": "A service has [mode `dsr`](../concepts/packet-path.md#reply-modes), but the network drops direct replies. They pass the entry node instead.",
        Unknown = "unknown": "The evidence for a [condition](#conditions) is missing.",
        Update = "update": "An update is paused, was rolled back automatically, or has waited five minutes for a new task.",
        Label = "label": "A [label](labels.md) is unknown or misplaced. **A port or route may be more open than you intended.**",
        GatewayRoute = "gateway-route": "A router is invalid or returns 503, or a service has `skep.http` labels while the gateway is off. See `skep gateway ls`. Or no task accepts requests on the route's port, because all refuse connections or respond in another protocol than the route's `scheme`. After a request has got no response, the gateway tries all tasks every 5 s, with `OPTIONS *` or a handshake, and reports the third failure. The application's own errors do not count. A `forwardauth` service in the swarm is tried in the same way. A server outside the swarm is not, and a task that closes connections without a response passes.",
        TrustedIps = "trusted-ips": "The gateway does not trust an address within a range of `trusted-ips`, because a worker reports that address as its own. If it is a proxy's address, list exactly that address.",
        Cron = "cron": "The last run of a cron job failed or was missed, its runs cannot start or do not end, or its labels are invalid. See `skep cron ls SERVICE`.",
        FeatureLevel = "feature-level": "The [feature level](../guides/upgrade.md) rises within two days. You cannot downgrade after that.",
        DiskFull = "disk-full": "Docker's or Skep's disk has less than 10 % and less than 5 GB free.",
        GatewayCertificate = "gateway-certificate": "A gateway certificate has expired, soon will, or cannot be ordered.",
        RegistryLogin = "registry-login": "A service runs on one node, and the registry refuses its stored login, so it [could start on no other](../guides/private-registries.md).",
        SwarmBackup = "swarm-backup": "The swarm's own [backup in the repository](../guides/swarm-backup.md) has failed, or is over 30 hours old.",
        SwarmBackupKey = "swarm-backup-key": "The swarm has a backup repository, but its state does not go there until you [confirm its backup key](../guides/swarm-backup.md).",
        VolumeBackup = "volume-backup": "A [volume backup](../guides/volume-backups.md) failed, or is over six hours late. Or a service asks for backups, and there is no repository.",
        VolumeData = "volume-data": "A task waits until you [choose its data](../concepts/volumes.md#which-data-a-task-starts-on).",
        VolumeDuplicate = "volume-duplicate": "A service waits, because it would [run twice on one volume](../concepts/volumes.md#two-writers).",
        DatabaseServers = "database-servers": "Two containers of a node run [the same database server on one directory](../concepts/volumes.md#one-server-for-each-database), which destroys its data. One is a plain container, or both ran before an upgrade of Skep.",
        DatabaseMount = "database-mount": "A database's data is in an anonymous volume, because the image has a `VOLUME` below the service's mount, and Skep [cannot keep it there](volume-operations.md#nested-volumes). The next task starts empty.",
        VolumeFresh = "volume-fresh": "A service started without its earlier data, after the removal of a node or a rename. Or it started away from the only node that has its volume.",
        VolumeSplit = "volume-split": "Services with one replica mount one volume name on different nodes, and so see different files. If that is intended, confirm it with the printed command.",
        VolumeFailover = "volume-failover": "A node is down, and [its standbys could take over](../guides/volume-replication.md#manual-failover).",
        VolumeRetained = "volume-retained": "A node returned after a failover, and [retained its newer data](volume-operations.md#retained-data).",
        VolumeLease = "volume-lease": "A service has `skep.volume.failover`, but [could not fail over](../concepts/volumes.md#fencing).",
        VolumePassword = "volume-password": "It is not confirmed that the [backup password](../guides/volume-backups.md#set-a-repository) is stored outside the swarm.",
        VolumePrune = "volume-prune": "Old backups could not be removed.",
        VolumeReplication = "volume-replication": "A standby is missing, or is older than three intervals plus two minutes.",
        VolumeRestored = "volume-restored": "A lost volume was restored from its backup automatically.",
        Alerts = "alerts": "The alert webhook does not accept alerts.",
    }
}

impl From<&str> for FindingId {
    fn from(id: &str) -> FindingId {
        let known = FindingId::ALL.iter().find(|known| known.as_str() == id);
        known
            .cloned()
            .unwrap_or_else(|| FindingId::Unrecognized(id.to_string()))
    }
}

impl From<String> for FindingId {
    fn from(id: String) -> FindingId {
        FindingId::from(id.as_str())
    }
}

impl From<FindingId> for String {
    fn from(id: FindingId) -> String {
        id.as_str().to_string()
    }
}

impl fmt::Display for FindingId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_id_survives_json_even_if_it_is_from_a_later_version() {
        let later = FindingId::Unrecognized("gpu-lost".to_string());
        assert_eq!(
            json!([FindingId::PeerVxlan, later]),
            json!(["peer-vxlan", "gpu-lost"])
        );
        for id in FindingId::ALL.iter().chain([&later]) {
            assert_eq!(serde_json::from_value::<FindingId>(json!(id)).unwrap(), *id);
        }
    }
}
