//! Tests that the `deny` and `reject` rules of a real ufw apply to published ports. The first node has ufw. It
//! runs the tasks with host ports, and the second node runs the task behind the routing mesh.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::{Cluster, Node, client, swarm};

use crate::firewalls::UFW;
use crate::fixture::{TIMEOUT, eventually, sh, words};

/// The client has the source address 192.168.50.250 when it dials `LAN`, and 203.0.113.1 when it dials
/// `INTERNET`. The addresses for IPv6 work alike.
const LAN: &str = "192.168.50.1";
const INTERNET: &str = "192.168.50.101";
const LAN_V6: &str = "[2001:db8:50::1]";
const INTERNET_V6: &str = "[2001:db8:50::101]";
const CLIENT_SETUP: &str = "ip address add 2001:db8:99::1/128 dev lo
    ip address add 2001:db8:50::250/64 dev eth0 nodad
    ip route add 192.168.50.101 dev eth0 src 203.0.113.1
    ip route add 2001:db8:50::101 dev eth0 src 2001:db8:99::1";
const NODE_SETUP: &str = "ip address add 192.168.50.101/24 dev eth0
    ip address add 2001:db8:50::1/64 dev eth0 nodad
    ip address add 2001:db8:50::101/64 dev eth0 nodad
    ip -6 route add default via 2001:db8:50::250";

/// A port of the routing mesh, a host port on an overlay, and a host port that Docker publishes.
const PORTS: [u16; 3] = [8080, 8081, 8082];
const SERVED: &str = "";
const DROPPED: &str = "timeout";
const REFUSED: &str = "refused";

struct Host(Cluster);

pub fn run() -> Result<()> {
    let host = Host::build()?;
    host.ordinary_rules().context("ordinary rules")?;
    host.refusals().context("refusals")?;
    host.reload().context("a reload")?;
    host.routes().context("routes")?;
    host.upgrade().context("an upgrade")
}

impl Host {
    fn build() -> Result<Self> {
        let host = Self(Cluster::builder("ufw").nodes(2).build()?);
        sh(host.0.client.space(), CLIENT_SETUP)?;
        host.sh(NODE_SETUP)?;
        host.sh(UFW)?;
        swarm::form_with_managers(&host.0, 1)?;
        host.node().docker_ok(&words("network create -d overlay apps"))?;
        host.node().docker_ok(&words(
            "service create --quiet --detach --name mesh --constraint node.hostname==node2 -p 8080:80 -p 8080:80/udp \
             --label skep.ingress.ipv6=true skep-test skep-testbox serve --address ::",
        ))?;
        swarm::wait_for_replicas(host.node(), "mesh", "1/1", TIMEOUT)?;
        for (name, options) in [
            ("overlay", "-p mode=host,published=8081,target=80 --network apps"),
            ("bridge", "-p mode=host,published=8082,target=80"),
        ] {
            let options = format!("--constraint node.hostname==node1 {options}");
            swarm::create(&host.0, name, &words(&options), "1/1")?;
        }
        Ok(host)
    }

    fn node(&self) -> &Node {
        self.0.node(1)
    }

    fn sh(&self, script: &str) -> Result<String> {
        sh(&*self.node().space()?, script)
    }

    /// Applies the rules of ufw, runs `check`, and deletes the rules.
    fn with_rules(&self, rules: &[&str], check: impl FnOnce() -> Result<()>) -> Result<()> {
        for rule in rules {
            self.sh(&format!("ufw {rule}"))?;
        }
        check().with_context(|| rules.join("; "))?;
        for rule in rules {
            self.sh(&match rule.strip_prefix("route ") {
                Some(rule) => format!("ufw route delete {rule}"),
                None => format!("ufw delete {rule}"),
            })?;
        }
        Ok(())
    }

    fn expect_request(&self, request: &str, error: &str) -> Result<()> {
        eventually(&format!("{error:?} for {request}"), || {
            let output = self
                .0
                .client
                .testbox(&words(&format!("{request} --timeout-ms 1000")))?;
            let reply = client::replies(&output)?.pop().context("no request was made")?;
            ensure!(reply.error == error, "{reply:?}");
            Ok(())
        })
    }

    fn expect(&self, address: &str, ports: &[u16], error: &str) -> Result<()> {
        let expect = |port| self.expect_request(&format!("get http://{address}:{port}/"), error);
        ports.iter().try_for_each(expect)
    }

    fn expect_status(&self, text: &str) -> Result<()> {
        eventually(text, || {
            let status = self.node().skep_output(&["status"])?.stdout;
            ensure!(status.contains(text), "{status}");
            Ok(())
        })
    }

    fn restart_agent(&self, between: &str) -> Result<()> {
        self.node().stop_agent(Signal::SIGTERM)?;
        self.sh(between)?;
        self.node().start_agent()?;
        eventually("the agent", || self.node().wait_until_all_applied())
    }

    fn ordinary_rules(&self) -> Result<()> {
        let rules = [
            "deny 23",
            "deny 8081/udp",
            "deny out 8080:8082/tcp",
            "allow from 10.0.0.0/8 to any port 8080",
            "limit 8081/tcp",
            "deny to 224.0.0.1",
            "route deny in on wg0 out on eth0",
        ];
        self.with_rules(&rules, || {
            // A new agent reads the rules before it applies anything.
            self.restart_agent("true")?;
            for address in [LAN, INTERNET] {
                self.expect(address, &PORTS, SERVED)?;
            }
            self.expect(INTERNET_V6, &[8080], SERVED)?;
            let table = self.sh("nft list table inet skep")?;
            ensure!(!table.contains("skep_ufw"), "{table}");
            self.expect_status("healthy")
        })
    }

    fn refusals(&self) -> Result<()> {
        self.with_rules(&["deny 8080", "deny 8081:8082/tcp"], || {
            self.expect(LAN, &PORTS, DROPPED)?;
            self.expect_request(&format!("udp {LAN}:8080"), DROPPED)?;
            self.expect(LAN_V6, &[8080], REFUSED)?;
            self.expect_status("ufw closes port 8080-8082/tcp and 8080/udp to all")?;
            // Only the entry node's rules apply, and only to outside clients.
            self.expect("192.168.50.2", &[8080], SERVED)?;
            for port in PORTS {
                self.node()
                    .testbox(&["get", &format!("http://{LAN}:{port}/")])?
                    .ok()?;
            }
            Ok(())
        })?;
        let rules = [
            "allow from 192.168.50.0/24",
            "allow from 2001:db8:50::/64",
            "reject 8080:8082/tcp",
            "reject 8080/udp",
        ];
        self.with_rules(&rules, || {
            self.expect(INTERNET, &PORTS, REFUSED)?;
            self.expect(LAN, &PORTS, SERVED)?;
            self.expect_request(&format!("udp {LAN}:8080"), SERVED)?;
            self.expect(INTERNET_V6, &[8080], DROPPED)?;
            self.expect(LAN_V6, &[8080], SERVED)?;
            self.expect_status("healthy")
        })?;
        let rules = [
            "deny in on eth1 from 0.0.0.0/0",
            "deny in on eth0 to 192.168.50.101",
        ];
        self.with_rules(&rules, || {
            self.expect(INTERNET, &PORTS, DROPPED)?;
            self.expect(LAN, &PORTS, SERVED)?;
            // The rules of ufw also apply while the routing mesh passes the whole firewall.
            self.sh("iptables -I DOCKER-USER -s 192.168.50.250 -p udp -j REJECT")?;
            self.expect_request(&format!("udp {LAN}:8080"), REFUSED)?;
            self.expect(INTERNET, &PORTS, DROPPED)?;
            self.expect(LAN, &PORTS, SERVED)?;
            self.restart_agent("iptables -D DOCKER-USER 1")
        })
    }

    fn reload(&self) -> Result<()> {
        self.with_rules(&["reject 8080:8082/tcp"], || {
            self.expect(LAN, &PORTS, REFUSED)?;
            let mut clients = Vec::new();
            for port in PORTS {
                let (interval, timeout) = (Duration::from_millis(50), Duration::from_secs(1));
                clients.push(self.0.client.start_get(
                    &format!("http://{LAN}:{port}/"),
                    100_000,
                    interval,
                    timeout,
                )?);
            }
            // The pause is longer than the time between two checks of the agent.
            self.sh("ufw disable; sleep 6; ufw --force enable; sleep 6")?;
            self.sh("ufw reload")?;
            for client in clients {
                let replies = client.stop()?;
                let served = replies.iter().find(|reply| reply.ok);
                ensure!(
                    replies.len() > 20 && served.is_none(),
                    "{served:?} of {}",
                    replies.len()
                );
            }
            self.sh("ufw disable; sleep 30")?;
            self.expect(LAN, &PORTS, SERVED)?;
            self.sh("ufw --force enable").map(drop)
        })
    }

    fn routes(&self) -> Result<()> {
        let rules = [
            "deny from 203.0.113.1",
            "deny 8080:8082/tcp",
            "route allow proto tcp to 172.18.0.2 port 8080",
            "route allow proto tcp to any port 80",
        ];
        self.with_rules(&rules, || {
            self.restart_agent("true")?;
            self.expect(INTERNET, &PORTS, DROPPED)?;
            self.expect_status("port 8081-8082/tcp is open, although ufw denies it")?;
            self.expect(LAN, &PORTS, SERVED)
        })?;
        self.with_rules(&["route reject proto tcp to any port 8080"], || {
            self.expect(LAN, &[8080], REFUSED)?;
            self.expect(LAN, &[8081, 8082], SERVED)
        })
    }

    /// An earlier build leaves no file `closures.json`.
    fn upgrade(&self) -> Result<()> {
        self.restart_agent(
            "rm /var/lib/skep/network/closures.json; ufw reject 8080:8081/tcp; ufw reject 8083/tcp",
        )?;
        self.expect_status("port 8080-8081/tcp is still open")?;
        self.expect_status("degraded")?;
        // A new rule for another port, and a new port, need no confirmation.
        self.sh("ufw reject 8082/tcp")?;
        swarm::create(&self.0, "new", &words("-p 8083:80"), "1/1")?;
        self.restart_agent("true")?;
        self.expect(LAN, &[8082, 8083], REFUSED)?;
        self.expect("192.168.50.2", &[8083], SERVED)?;
        self.expect(LAN, &[8080, 8081], SERVED)?;
        let confirmed = self.node().skep(&["ingress", "confirm"])?;
        ensure!(confirmed.contains("8080/tcp, 8081/tcp"), "{confirmed}");
        self.expect(LAN, &PORTS, REFUSED)?;
        self.restart_agent("true")?;
        self.expect_status("ufw closes port 8080-8083/tcp")?;
        self.expect(LAN, &PORTS, REFUSED)
    }
}
