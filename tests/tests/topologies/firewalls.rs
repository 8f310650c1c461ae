//! Tests hosts with their own firewall. The first node has a default ufw, and the second a default firewalld.
//! Neither makes the routing mesh pass the firewall. Further rules do, and must close only what they name.
//!
//! The third node runs the task, and has no firewall. The oracle's `host_configurations` compares single rules
//! with Swarm.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::client::{self, Reply};
use skep_tests::{Cluster, Node, SessionKind, swarm};

use crate::checks::responses;
use crate::fixture::{eventually, sh, words};

const FLOATING_IP: &str = "192.168.50.100";
/// The client's second address, which [`OWN_RULES`] ban.
const BANNED: &str = "203.0.113.1";

/// The scripts use a copy of the configuration, because the nodes share the machine's `/etc`.
pub const UFW: &str = "cp -a /etc/ufw /run/ufw-etc; mount --bind /run/ufw-etc /etc/ufw
    for port in 2377/tcp 7946 4789/udp; do ufw allow $port; done
    ufw --force enable";
const FIREWALLD: &str =
    "cp -a /etc/firewalld /run/firewalld-etc; mount --bind /run/firewalld-etc /etc/firewalld
    firewall-offline-cmd --add-port 2377/tcp --add-port 7946/tcp --add-port 7946/udp --add-port 4789/udp
    mkdir -p /run/dbus; dbus-daemon --system --fork --nosyslog
    setsid firewalld --nofork --nopid --log-target console >/run/firewalld.log 2>&1 &";
const RELOADS: [&str; 2] = ["ufw reload", "firewall-cmd --reload"];

/// Bans one client, and erases packet marks at every hook.
const OWN_RULES: &str = "nft 'table inet mine {
        set bad { type ipv4_addr; elements = { 203.0.113.1 }; }
        chain refuse { reject; }
        chain raw { type filter hook prerouting priority raw; meta mark set 0; }
        chain pre { type filter hook prerouting priority mangle; meta mark set ct mark; }
        chain forward { type filter hook forward priority mangle; meta mark set 0; ip saddr @bad jump refuse; }
        chain output { type route hook output priority mangle; meta mark set ct mark; }
        chain post { type filter hook postrouting priority mangle; meta mark set 0; }
    }'";

struct Hosts(Cluster);

pub fn run() -> Result<()> {
    let hosts = Hosts::build()?;
    hosts.default_firewalls().context("default firewalls")?;
    hosts.own_containers().context("the nodes' own containers")?;
    hosts.setting_on().context("the setting on")?;
    hosts.own_rules().context("own rules")?;
    hosts.erased_marks().context("erased marks")?;
    hosts.setting_off().context("the setting off")?;
    hosts.failover().context("a failover")
}

fn on(node: &Node, script: &str) -> Result<String> {
    sh(&*node.space()?, script)
}

fn has_detour(node: &Node) -> Result<bool> {
    Ok(on(node, "nft list tables")?.contains("skep_user"))
}

impl Hosts {
    fn build() -> Result<Self> {
        let cluster = Cluster::builder("firewalls").nodes(3).build()?;
        println!("{}", cluster.summary());
        sh(
            cluster.client.space(),
            &format!("ip address add {BANNED}/32 dev eth0"),
        )?;
        on(cluster.node(1), UFW)?;
        on(cluster.node(2), FIREWALLD)?;
        eventually("firewalld", || {
            on(cluster.node(2), "firewall-cmd --state").map(drop)
        })?;
        // Docker uses firewalld only if it runs when Docker starts.
        cluster.node(2).restart_dockerd()?;
        for node in &cluster.nodes[..2] {
            node.docker_ok(&words("run --detach -p 8300:80 -p 127.0.0.1:8301:80 skep-test"))?;
        }
        swarm::form_with_managers(&cluster, 1)?;
        let options = "--constraint node.hostname==node3 -p 8080:80 -p 8080:80/udp";
        swarm::create(&cluster, "web", &words(options), "1/1")?;
        Ok(Self(cluster))
    }

    /// The nodes with a firewall, each with the command that reloads it.
    fn firewalled(&self) -> impl Iterator<Item = (&Node, &str)> {
        self.0.nodes.iter().zip(RELOADS)
    }

    fn restart_agent(&self, node: &Node, setting: &str) -> Result<()> {
        node.set_agent_options(&["--mesh-firewall", setting])?;
        node.restart_agent()?;
        eventually("the agent", || self.0.node(1).wait_until_all_applied())
    }

    fn assert_served(&self, node: &Node) -> Result<()> {
        let client = &self.0.client;
        let target = format!("{}:8080", node.address());
        for request in [format!("get http://{target}/"), format!("udp {target}")] {
            eventually(&request, || {
                responses(
                    &client.testbox(&words(&request))?,
                    1,
                    Some(&client.address().to_string()),
                )
            })?;
        }
        Ok(())
    }

    fn request_as_banned(&self, node: &Node) -> Result<Reply> {
        let client = &self.0.client;
        let route = format!("{} dev eth0 src {BANNED}", node.address());
        sh(client.space(), &format!("ip route add {route}"))?;
        let output = client.testbox(&["get", &format!("http://{}:8080/", node.address())]);
        sh(client.space(), &format!("ip route del {route}"))?;
        client::replies(&output?)?.pop().context("no request was made")
    }

    fn assert_banned(&self, node: &Node) -> Result<()> {
        eventually("the ban", || {
            let reply = self.request_as_banned(node)?;
            ensure!(reply.error == "refused", "{reply:?}");
            Ok(())
        })
    }

    fn default_firewalls(&self) -> Result<()> {
        for (node, reload) in self.firewalled() {
            self.assert_served(node)?;
            on(node, reload)?;
            self.assert_served(node)?;
            // A new agent searches the rules before it applies anything.
            self.restart_agent(node, "auto")?;
            ensure!(!has_detour(node)?, "{}", on(node, "nft list ruleset")?);
        }
        Ok(())
    }

    /// The proxy serves a node's own containers, so ufw decides. firewalld trusts Docker's bridges. An allow list
    /// admits the containers, and port 53 is served on an address that is newer than the task.
    fn own_containers(&self) -> Result<()> {
        const NEW_ADDRESS: &str = "198.51.100.1";
        let options = "--replicas 2 --constraint node.hostname!=node3 --network own \
            -p mode=host,published=53,target=80,protocol=udp --label skep.ingress.allow=192.0.2.0/24";
        self.0
            .node(1)
            .docker_ok(&words("network create -d overlay own"))?;
        let tasks = swarm::create(&self.0, "own", &Vec::from_iter(options.split_whitespace()), "2/2")?;
        for task in tasks {
            let node = self.0.node(task.node);
            on(node, &format!("ip address add {NEW_ADDRESS}/32 dev lo"))?;
            let ask = |address: &str| {
                let script = format!("skep-testbox udp {address}:53 --timeout-ms 1000");
                responses(&node.docker(&["exec", &task.id, "sh", "-c", &script])?, 1, None)
            };
            let gateway = "$(ip route | awk '/^default/ { print $3 }')";
            let addresses = [&node.address().to_string(), gateway, NEW_ADDRESS];
            if task.node == 1 {
                for address in addresses {
                    ensure!(ask(address).is_err(), "ufw does not close {address}");
                }
                on(node, "ufw allow 53/udp")?;
            }
            for address in addresses {
                eventually(address, || ask(address))?;
            }
            on(node, &format!("ip address del {NEW_ADDRESS}/32 dev lo"))?;
        }
        self.0.node(1).docker_ok(&words("service rm own")).map(drop)
    }

    fn setting_on(&self) -> Result<()> {
        let node = self.0.node(1);
        self.restart_agent(node, "true")?;
        eventually("the detour", || {
            has_detour(node)?.then_some(()).context("no table")
        })?;
        self.assert_served(node)?;
        self.restart_agent(node, "auto")?;
        eventually("the end of the detour", || {
            let rules = on(node, "nft list tables; iptables -S FORWARD")?;
            ensure!(
                !rules.contains("skep_user") && !rules.contains("skep-mesh"),
                "{rules}"
            );
            Ok(())
        })
    }

    fn own_rules(&self) -> Result<()> {
        for (node, reload) in self.firewalled() {
            self.request_as_banned(node)?.server_info()?;
            on(node, OWN_RULES)?;
            for script in ["true", reload] {
                on(node, script)?;
                self.assert_banned(node)?;
                self.assert_served(node)?;
            }
        }
        Ok(())
    }

    /// A confined task must not appear as its node, and a task's datagram must keep its published port.
    fn erased_marks(&self) -> Result<()> {
        let (first, second) = (self.0.node(1), self.0.node(2));
        first.docker_ok(&words(
            "network create -d overlay --label skep.network.isolate=true closed",
        ))?;
        let create = |name: &str, options: &str| -> Result<String> {
            Ok(swarm::create(&self.0, name, &words(options), "1/1")?.remove(0).id)
        };
        create(
            "host",
            "--constraint node.hostname==node2 -p mode=host,published=8081,target=80 --network closed",
        )?;
        let confined = create("confined", "--constraint node.hostname==node1 --network closed")?;
        for port in [8080, 8081] {
            let get = format!(
                "exec {confined} skep-testbox get http://{}:{port}/",
                second.address()
            );
            eventually(&get, || {
                let seen = served_to(first, &get)?.client;
                ensure!(seen.starts_with("198.18."), "the server saw {seen}");
                Ok(())
            })?;
        }
        let _peer = self.0.client.start(&words("serve --port 8261"))?;
        let caller = create("caller", "--constraint node.hostname==node1 -p 8260:5060/udp")?;
        let peer = self.0.client.address();
        let send = format!("exec {caller} skep-testbox udp {peer}:8261 --source-port 5060");
        eventually(&send, || {
            let seen = served_to(first, &send)?;
            ensure!(seen.client_port == 8260, "{seen:?}");
            Ok(())
        })
    }

    fn setting_off(&self) -> Result<()> {
        let node = self.0.node(1);
        self.restart_agent(node, "false")?;
        eventually("the bypass", || {
            self.request_as_banned(node)?.server_info().map(drop)
        })?;
        self.restart_agent(node, "auto")?;
        self.assert_banned(node)
    }

    /// The first node takes over connections that its firewall has never seen.
    fn failover(&self) -> Result<()> {
        let (manager, client) = (self.0.node(1), &self.0.client);
        let add = format!("floating-ip add {FLOATING_IP}/24 --nodes node.hostname!=node3");
        manager.skep(&words(&add))?;
        let target = format!("{FLOATING_IP}:8080");
        let is_served = || responses(&client.testbox(&["get", &format!("http://{target}/")])?, 1, None);
        eventually("the floating IP", is_served)?;
        manager.skep(&["floating-ip", "move", FLOATING_IP, "--to", "node2"])?;
        eventually("the move", || {
            let addresses = on(self.0.node(2), "ip address")?;
            ensure!(addresses.contains(FLOATING_IP), "{addresses}");
            is_served()
        })?;
        let (length, interval) = (Duration::from_secs(3600), Duration::from_millis(10));
        let mut running = Vec::new();
        for kind in [
            SessionKind::Echo,
            SessionKind::Idle,
            SessionKind::Stream,
            SessionKind::Udp,
        ] {
            running.push(client.start_sessions(&target, kind, 20, length, interval)?);
        }
        self.0.node(2).kill_now()?;
        eventually("the failover", is_served)?;
        for sessions in running {
            let mut failed = sessions.stop()?;
            failed.retain(|session| !session.ok);
            ensure!(failed.is_empty(), "{failed:?}");
        }
        Ok(())
    }
}

/// Runs a `docker` command that makes one request, and returns what the server saw.
fn served_to(node: &Node, command: &str) -> Result<client::ServerInfo> {
    let reply = client::replies(&node.docker(&words(command))?)?.pop();
    reply.context("no request was made")?.server_info()
}
