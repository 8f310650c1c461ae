//! The host configurations, and who reaches whom under each. Add a row for every configuration that a user
//! reports. `host_configurations.rs` describes the addresses.

use Outcome::{Answered, Dropped, Refused, SeenAs, SeenAsTask};
use Probe::*;

/// A connection that the test makes. "The task" and "the node" are the first node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    TaskToInternet,
    /// Docker's overlays have no IPv6 path to the outside, so IPv4 is the reference.
    TaskToInternetV6,
    TaskToMetadata,
    TaskToOtherNodesTask,
    /// A DNS query to systemd-resolved at the address of `docker0`.
    TaskToSystemdResolved,
    TaskToHostPort,
    NodeToHostPort,
    /// The machine is behind the router, and has the same address as the task.
    NodeToMachine,
    MachineToNode,
    /// TCP and UDP to port 8079, which nothing publishes.
    LanToOtherPort,
    LanToOtherUdpPort,
    LanToHostPort,
    InternetToHostPort,
    InternetToMeshPort,
    LanToMeshPort,
    NodeToMeshPort,
    TaskToMeshPort,
}

/// The host's address on `docker_gwbridge`.
const GWBRIDGE_ADDRESS: &str = "172.18.0.1";

/// The result of a probe.
#[derive(Clone, Copy, Debug)]
pub enum Outcome {
    /// The server sees this client address. Docker's routing mesh replaces it with its own.
    SeenAs(&'static str),
    /// The server sees the task's address on the overlay network.
    SeenAsTask,
    /// A DNS server responds.
    Answered,
    Refused,
    Dropped,
}

impl Probe {
    pub fn uses_mesh(self) -> bool {
        matches!(
            self,
            InternetToMeshPort | LanToMeshPort | NodeToMeshPort | TaskToMeshPort
        )
    }

    /// Whether Swarm can run the probe on every kernel.
    pub fn runs_in_swarm(self) -> bool {
        self != TaskToInternetV6 && !self.uses_mesh()
    }

    /// The outcome on a host without any configuration.
    pub fn baseline(self) -> Outcome {
        match self {
            TaskToInternet | TaskToMetadata | NodeToMeshPort | TaskToMeshPort => SeenAs("192.168.50.1"),
            TaskToInternetV6 => SeenAs("2001:db8:50::1"),
            TaskToOtherNodesTask | MachineToNode => SeenAsTask,
            NodeToMachine => SeenAs("192.168.50.1"),
            TaskToSystemdResolved => Answered,
            TaskToHostPort | NodeToHostPort => SeenAs(GWBRIDGE_ADDRESS),
            LanToOtherPort | LanToOtherUdpPort => Refused,
            LanToHostPort | LanToMeshPort => SeenAs("192.168.50.250"),
            InternetToHostPort | InternetToMeshPort => SeenAs("203.0.113.1"),
        }
    }
}

pub struct Row {
    pub name: &'static str,
    /// A shell script for the first node. `$SUBNET` is the subnet of `docker_gwbridge`.
    pub apply: &'static str,
    /// The script that undoes `apply`.
    pub undo: &'static str,
    /// Options with which the node's agent is restarted.
    pub agent_options: &'static [&'static str],
    /// Whether the row turns Skep's fast path off, and so prevents direct paths.
    pub stops_fast_path: bool,
    /// The outcomes on both sides. The test waits for one after the other.
    pub expected: &'static [(Probe, Outcome)],
    /// The outcomes in which Skep differs. `docs/reference/differences-from-swarm.md` must list each.
    pub differences: &'static [(Probe, Outcome)],
    /// A second script, which runs while the node's agent is stopped, and the outcomes after it.
    pub without_agent: Option<(&'static str, &'static [(Probe, Outcome)])>,
}

impl Row {
    /// Returns Skep's outcome of a probe that has the outcome `expected` in Swarm.
    pub fn in_skep(&self, probe: Probe, expected: Outcome) -> Outcome {
        let difference = self.differences.iter().find(|(other, _)| *other == probe);
        difference.map_or(expected, |(_, outcome)| *outcome)
    }
}

/// The defaults for rows that change only `DOCKER-USER`.
const ROW: Row = Row {
    name: "",
    apply: "",
    undo: "iptables -F DOCKER-USER",
    agent_options: &[],
    stops_fast_path: false,
    expected: &[],
    differences: &[],
    without_agent: None,
};

/// The outcomes on a host that sends everything but its LAN's traffic through the VPN.
const THROUGH_VPN: &[(Probe, Outcome)] = &[
    (TaskToInternet, SeenAs("100.64.0.1")),
    (TaskToInternetV6, SeenAs("2001:db8:64::1")),
    (LanToHostPort, SeenAs("192.168.50.250")),
    (TaskToOtherNodesTask, SeenAsTask),
    (NodeToMeshPort, SeenAs("192.168.50.1")),
    (TaskToSystemdResolved, Answered),
];

/// The outcomes on a host that bans the internet's client.
const BANNED: &[(Probe, Outcome)] = &[
    (InternetToHostPort, Dropped),
    (InternetToMeshPort, Dropped),
    (LanToMeshPort, SeenAs("192.168.50.250")),
];

pub const ROWS: &[Row] = &[
    // This row comes first, because the agent keeps using the firewall for minutes after the last rule.
    Row {
        name: "DOCKER-USER has a rule that iptables cannot list",
        apply: "nft add rule ip filter DOCKER-USER ct state new ip saddr 203.0.113.1 drop",
        undo: "nft flush chain ip filter DOCKER-USER",
        expected: &[
            (InternetToHostPort, Dropped),
            (InternetToMeshPort, Dropped),
            (LanToMeshPort, SeenAs("192.168.50.250")),
        ],
        ..ROW
    },
    Row {
        name: "FORWARD has a rule that iptables cannot list, and loses Skep's rules",
        apply: r#"iptables -A DOCKER-USER -s 203.0.113.1 -p tcp --syn -j REJECT
                own=$(iptables -S FORWARD | sed -n '/skep/s/^-A/-D/p')
                nft insert rule ip filter FORWARD oifname wt0 ct state established,related accept
                printf '*filter\n%s\nCOMMIT\n' "$own" | iptables-restore --noflush"#,
        undo: "iptables -F DOCKER-USER
               handle=$(nft -a list chain ip filter FORWARD | sed -n '/wt0/s/.*handle //p')
               nft delete rule ip filter FORWARD handle $handle",
        expected: &[
            (TaskToInternet, SeenAs("192.168.50.1")),
            (LanToHostPort, SeenAs("192.168.50.250")),
            (LanToMeshPort, SeenAs("192.168.50.250")),
            (InternetToMeshPort, Refused),
        ],
        ..ROW
    },
    Row {
        name: "a reload of the firewall blocks the cloud's metadata service",
        // The reload also removes Skep's rules. The first probe thus waits until the agent has restored them.
        apply: "iptables-save -t filter | grep -v -e skep -e '-A DOCKER-USER' |
                sed 's/^COMMIT/-A DOCKER-USER -d 169.254.169.254 -j REJECT\\n&/' | iptables-restore",
        expected: &[
            (TaskToInternet, SeenAs("192.168.50.1")),
            (TaskToMetadata, Refused),
        ],
        ..ROW
    },
    Row {
        name: "rules are appended to DOCKER-USER, and to FORWARD where Docker has no chain",
        apply: "iptables -A DOCKER-USER -s $SUBNET -d 203.0.113.1 -j REJECT
                ip6tables -A FORWARD -d 2001:db8:99::1 -j REJECT",
        undo: "iptables -F DOCKER-USER; ip6tables -D FORWARD -d 2001:db8:99::1 -j REJECT",
        expected: &[
            (TaskToInternet, Refused),
            (TaskToInternetV6, Refused),
            (TaskToMetadata, SeenAs("192.168.50.1")),
            // The rule matches the replies of Docker's mesh.
            (InternetToMeshPort, Dropped),
        ],
        differences: &[(InternetToMeshPort, SeenAs("203.0.113.1"))],
        ..ROW
    },
    Row {
        name: "a rule names docker_gwbridge",
        apply: "iptables -A DOCKER-USER -i docker_gwbridge -d 169.254.169.254 -j REJECT",
        expected: &[(TaskToMetadata, Refused)],
        ..ROW
    },
    Row {
        name: "a rule names the subnets of Docker's bridges",
        apply: "iptables -A DOCKER-USER -s 172.16.0.0/12 -d 169.254.169.254 -j REJECT",
        expected: &[(TaskToMetadata, Refused)],
        ..ROW
    },
    Row {
        name: "rules name all of Docker's interfaces, and the subnet behind host ports",
        apply: "iptables -A DOCKER-USER -i docker+ -d 169.254.169.254 -j REJECT
                iptables -A DOCKER-USER -s 203.0.113.1 -d $SUBNET -j REJECT",
        expected: &[
            (TaskToMetadata, Refused),
            (InternetToHostPort, Refused),
            (LanToHostPort, SeenAs("192.168.50.250")),
        ],
        ..ROW
    },
    Row {
        name: "a rule closes everything behind docker_gwbridge",
        apply: "iptables -A DOCKER-USER -i eth0 -o docker_gwbridge -s 203.0.113.1 -j DROP",
        expected: &[
            (InternetToMeshPort, Dropped),
            (InternetToHostPort, Dropped),
            (LanToMeshPort, SeenAs("192.168.50.250")),
        ],
        ..ROW
    },
    Row {
        name: "a rule for the replies to tasks names docker_gwbridge",
        apply: "iptables -A DOCKER-USER -o docker_gwbridge -s 169.254.169.254 -j DROP",
        expected: &[
            (TaskToMetadata, Dropped),
            (TaskToInternet, SeenAs("192.168.50.1")),
        ],
        ..ROW
    },
    Row {
        name: "the firewall checks the reverse path, as on NixOS",
        apply: "nft 'table inet rpfilter { chain check {
                    type filter hook prerouting priority mangle + 10; fib saddr . mark . iif oif missing drop
                }; }'",
        undo: "nft delete table inet rpfilter",
        expected: &[
            (TaskToInternet, SeenAs("192.168.50.1")),
            (LanToHostPort, SeenAs("192.168.50.250")),
            (TaskToHostPort, SeenAs(GWBRIDGE_ADDRESS)),
            (NodeToHostPort, SeenAs(GWBRIDGE_ADDRESS)),
            // systemd-resolved replies through the interface on which the query arrived.
            (TaskToSystemdResolved, Answered),
        ],
        ..ROW
    },
    Row {
        name: "the kernel checks the reverse path, and a machine has the task's address",
        apply: "echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter",
        undo: "echo 0 >/proc/sys/net/ipv4/conf/all/rp_filter",
        expected: &[
            (NodeToMachine, SeenAs("192.168.50.1")),
            (MachineToNode, SeenAsTask),
            (TaskToInternet, SeenAs("192.168.50.1")),
            (NodeToHostPort, SeenAs(GWBRIDGE_ADDRESS)),
        ],
        ..ROW
    },
    Row {
        name: "REDIRECT leads to a host port",
        apply: "for protocol in tcp udp; do
                    iptables -t nat -I PREROUTING -p $protocol --dport 8079 -j REDIRECT --to-port 8081
                done",
        undo: "iptables -t nat -D PREROUTING 1; iptables -t nat -D PREROUTING 1",
        expected: &[
            (LanToOtherPort, SeenAs(GWBRIDGE_ADDRESS)),
            (LanToOtherUdpPort, SeenAs(GWBRIDGE_ADDRESS)),
        ],
        ..ROW
    },
    Row {
        name: "only private networks may connect, as with ufw-docker",
        apply: "private=10.0.0.0/8,172.16.0.0/12,192.168.0.0/16
                iptables -A DOCKER-USER -s $private -j RETURN
                iptables -A DOCKER-USER -d $private -p tcp --syn -j DROP",
        expected: &[
            (InternetToHostPort, Dropped),
            (InternetToMeshPort, Dropped),
            (LanToHostPort, SeenAs("192.168.50.250")),
            (LanToMeshPort, SeenAs("192.168.50.250")),
            (TaskToInternet, SeenAs("192.168.50.1")),
            (TaskToMeshPort, SeenAs("192.168.50.1")),
        ],
        // ufw-docker opens a port of the routing mesh with such a rule.
        without_agent: Some((
            "iptables -I DOCKER-USER -d 172.16.0.0/12 -p tcp --dport 8080 -j ACCEPT",
            &[
                (InternetToMeshPort, SeenAs("203.0.113.1")),
                (InternetToHostPort, Dropped),
            ],
        )),
        ..ROW
    },
    Row {
        name: "published ports are closed to one client",
        apply: "iptables -A DOCKER-USER -s 203.0.113.1 -p tcp -m conntrack --ctorigdstport 8080:8081 -j REJECT",
        expected: &[
            (InternetToHostPort, Refused),
            (InternetToMeshPort, Refused),
            (LanToHostPort, SeenAs("192.168.50.250")),
            (LanToMeshPort, SeenAs("192.168.50.250")),
        ],
        without_agent: Some((
            "iptables -A DOCKER-USER -p tcp -m conntrack --ctorigdst 192.168.50.1 -j REJECT",
            &[(LanToHostPort, Refused), (LanToMeshPort, Refused)],
        )),
        ..ROW
    },
    Row {
        name: "established connections and one client pass, and the rest is dropped",
        apply: "iptables -A DOCKER-USER -m conntrack --ctstate ESTABLISHED,RELATED -j RETURN
                iptables -A DOCKER-USER -s 192.168.50.250 -j RETURN
                iptables -A DOCKER-USER -i eth0 -j DROP",
        expected: &[
            (InternetToHostPort, Dropped),
            (InternetToMeshPort, Dropped),
            (LanToHostPort, SeenAs("192.168.50.250")),
            (LanToMeshPort, SeenAs("192.168.50.250")),
            (TaskToInternet, SeenAs("192.168.50.1")),
        ],
        ..ROW
    },
    Row {
        name: "Docker's jump to DOCKER-USER is missing, as after a boot",
        apply: "iptables -D FORWARD -j DOCKER-USER
                iptables -A DOCKER-USER -s 203.0.113.1 -j REJECT",
        undo: "iptables -F DOCKER-USER; iptables -I FORWARD -j DOCKER-USER",
        expected: &[
            (InternetToMeshPort, SeenAs("203.0.113.1")),
            (LanToMeshPort, SeenAs("192.168.50.250")),
        ],
        differences: &[(InternetToMeshPort, Refused)],
        ..ROW
    },
    Row {
        name: "outgoing packets are marked, and OUTPUT refuses that mark",
        apply: "iptables -A DOCKER-USER -s 203.0.113.1 -j REJECT
                iptables -t mangle -A OUTPUT -p tcp --dport 8080:8081 -j MARK --set-mark 7
                iptables -A OUTPUT -m mark --mark 7 -j DROP",
        undo: "iptables -F DOCKER-USER; iptables -t mangle -F OUTPUT
               iptables -D OUTPUT -m mark --mark 7 -j DROP",
        expected: &[
            (InternetToMeshPort, Refused),
            (LanToMeshPort, SeenAs("192.168.50.250")),
            (LanToHostPort, SeenAs("192.168.50.250")),
            (NodeToMeshPort, Dropped),
        ],
        differences: &[(NodeToMeshPort, SeenAs("192.168.50.1"))],
        ..ROW
    },
    Row {
        name: "all link-local addresses are blocked",
        apply: "iptables -A DOCKER-USER -d 169.254.0.0/16 -j DROP
                iptables -A DOCKER-USER -s 169.254.0.0/16 -j DROP",
        expected: &[
            (TaskToMetadata, Dropped),
            (TaskToMeshPort, SeenAs("192.168.50.1")),
        ],
        ..ROW
    },
    Row {
        name: "SNAT chooses a second address",
        apply: "iptables -t nat -I POSTROUTING -s $SUBNET -o eth0 -j SNAT --to-source 192.168.50.101
                ip6tables -t nat -I POSTROUTING -s fd00:90::/64 -j SNAT --to-source 2001:db8:50::101",
        undo: "iptables -t nat -D POSTROUTING 1; ip6tables -t nat -D POSTROUTING 1",
        expected: &[
            (TaskToInternet, SeenAs("192.168.50.101")),
            (TaskToInternetV6, SeenAs("2001:db8:50::101")),
            (LanToHostPort, SeenAs("192.168.50.250")),
        ],
        ..ROW
    },
    Row {
        name: "a VPN exit node, with an exception for Docker's subnets",
        apply: "ip rule add pref 5200 to 172.16.0.0/12 lookup main
                ip rule add pref 5270 lookup 52; ip -6 rule add pref 5270 lookup 52",
        undo: "ip rule del pref 5200; ip rule del pref 5270; ip -6 rule del pref 5270",
        expected: THROUGH_VPN,
        ..ROW
    },
    Row {
        name: "only the subnet of docker_gwbridge uses the VPN",
        apply: "ip rule add pref 5270 from $SUBNET lookup 52",
        undo: "ip rule del pref 5270",
        expected: &[
            (TaskToInternet, SeenAs("100.64.0.1")),
            (LanToHostPort, SeenAs("192.168.50.250")),
        ],
        ..ROW
    },
    Row {
        name: "a VPN's rules have no priority, and so precede all others",
        // The pause lets the agent add its rule, which the VPN's rules then precede.
        apply: "ip rule add pref 6000 lookup 53; sleep 2
                ip rule add lookup 52; ip rule add to 172.16.0.0/12 lookup main; ip -6 rule add lookup 52",
        undo: "ip rule del lookup 52; ip rule del to 172.16.0.0/12; ip rule del pref 6000; ip -6 rule del lookup 52",
        expected: THROUGH_VPN,
        ..ROW
    },
    Row {
        name: "IPsec blocks outgoing VXLAN",
        apply: "ip xfrm policy add src 192.168.50.1 dst 192.168.50.2 proto udp dport 4789 dir out action block",
        undo: "ip xfrm policy flush",
        stops_fast_path: true,
        expected: &[(TaskToOtherNodesTask, Dropped)],
        ..ROW
    },
    Row {
        name: "IPsec refuses VXLAN that arrives in clear text",
        apply: "ip xfrm policy add src 192.168.50.0/24 dst 192.168.50.0/24 proto udp dport 4789 dir in \
                tmpl proto esp mode transport",
        undo: "ip xfrm policy flush",
        stops_fast_path: true,
        expected: &[(TaskToOtherNodesTask, Dropped)],
        ..ROW
    },
    Row {
        name: "IPsec allows VXLAN, and the route to the other node prefers a second address",
        apply: "ip xfrm policy add src 192.168.50.0/24 dst 192.168.50.2 dir out action allow
                ip route add 192.168.50.2 dev eth0 src 192.168.50.101",
        undo: "ip route del 192.168.50.2; ip xfrm policy flush",
        stops_fast_path: true,
        // The task is on the other node. Docker's overlay stops when the source of its packets changes.
        expected: &[(InternetToMeshPort, Dropped)],
        differences: &[(InternetToMeshPort, SeenAs("203.0.113.1"))],
        ..ROW
    },
    Row {
        name: "the firewall closes the VXLAN port, and the fast path is off",
        apply: "iptables -I INPUT -p udp --dport 4789 -j DROP",
        undo: "iptables -D INPUT -p udp --dport 4789 -j DROP",
        agent_options: &["--fast-path", "false"],
        stops_fast_path: true,
        expected: &[
            (TaskToInternet, SeenAs("192.168.50.1")),
            (TaskToOtherNodesTask, Dropped),
        ],
        ..ROW
    },
    // These rows restart the agent, so that it forgets the rules of earlier rows.
    Row {
        name: "a blocklist in the table raw",
        apply: "iptables -t raw -I PREROUTING -s 203.0.113.1 -j DROP",
        undo: "iptables -t raw -D PREROUTING -s 203.0.113.1 -j DROP",
        agent_options: &["--fast-path", "true"],
        expected: BANNED,
        ..ROW
    },
    Row {
        name: "fail2ban bans a client in FORWARD",
        apply: "iptables -N f2b; iptables -A f2b -s 203.0.113.1 -j DROP; iptables -I FORWARD -p tcp -j f2b",
        undo: "iptables -D FORWARD -p tcp -j f2b; iptables -F f2b; iptables -X f2b",
        agent_options: &["--fast-path", "true"],
        expected: BANNED,
        ..ROW
    },
    Row {
        name: "CrowdSec bans a client in its own nftables table",
        apply: "nft 'table ip crowdsec {
                    set banned { type ipv4_addr; elements = { 203.0.113.1 }; }
                    chain forward { type filter hook forward priority -10; ip saddr @banned drop; }
                }'",
        undo: "nft delete table ip crowdsec",
        agent_options: &["--fast-path", "true"],
        expected: BANNED,
        ..ROW
    },
    Row {
        name: "an nftables chain jumps to a drop by source, and output is closed but for the loopback",
        apply: "nft 'table inet mine {
                    set bad { type ipv4_addr; elements = { 203.0.113.1 }; }
                    chain logdrop { counter drop; }
                    chain forward { type filter hook forward priority 0; ip saddr @bad jump logdrop; }
                    chain output {
                        type filter hook output priority 0; policy drop
                        oif lo accept; ip daddr 192.168.50.2 accept; meta nfproto ipv6 accept
                    }
                }'",
        undo: "nft delete table inet mine",
        agent_options: &["--mesh-firewall", "auto"],
        expected: &[
            (InternetToHostPort, Dropped),
            (InternetToMeshPort, Dropped),
            (LanToMeshPort, SeenAs("192.168.50.250")),
            (NodeToMeshPort, SeenAs("192.168.50.1")),
        ],
        differences: &[(NodeToMeshPort, Dropped)],
        // `docs/reference/networking.md` advises this rule.
        without_agent: Some((
            "nft add rule inet mine output oifname skep0 ip daddr 169.254.0.0/16 accept",
            &[(NodeToMeshPort, SeenAs("192.168.50.1"))],
        )),
        ..ROW
    },
    Row {
        name: "a verdict map bans a client in a late nftables chain",
        apply: "nft 'table inet mine {
                    chain forward { type filter hook forward priority 500; ip saddr vmap { 203.0.113.1 : drop }; }
                }'",
        undo: "nft delete table inet mine",
        agent_options: &["--mesh-firewall", "auto"],
        expected: BANNED,
        ..ROW
    },
];
