//! Tests IPv6 clients of a swarm whose nodes talk IPv4 to each other: `skep ingress ipv6`, and IPv6 floating
//! IPs.
//!
//! Node 1 is the manager and runs the tasks. Node 3 has its addresses on a bridge. The MTU is 1280, so
//! containers start with less than IPv6 needs.

use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;
use skep_tests::session::Sessions;
use skep_tests::{Cluster, SessionKind, client, swarm};

use crate::checks::{dead_worker_is_reported, responses};
use crate::fixture::{TIMEOUT, eventually, sh, words};

const CLIENT: &str = "2001:db8:50::250";
/// The service `web` listens on both families, and `legacy` only on IPv4.
const WEB: [&str; 3] = [
    "[2001:db8:50::1]:8080",
    "[2001:db8:50::2]:8080",
    "[2001:db8:50::3]:8080",
];
const LEGACY: &str = "[2001:db8:50::2]:8081";
const SHARED: &str = "2001:db8:50::100";
/// No node has an address in this subnet.
const DEDICATED: &str = "2001:db8:60::101";
const DEDICATED_CLIENT: &str = "2001:db8:60::250";

pub fn run() -> Result<()> {
    let test = DualStack::build()?;
    test.switch_without_restarts()?;
    test.egress()?;
    test.used_address()?;
    test.dedicated_address()?;
    test.failover()
}

struct DualStack(Cluster);

impl DualStack {
    fn build() -> Result<Self> {
        let test = Self(Cluster::builder("dual").nodes(3).build()?);
        test.on_client(&format!(
            "ip link set eth0 mtu 1280
            ip address add {CLIENT}/64 dev eth0 nodad
            ip address add {DEDICATED_CLIENT}/64 dev eth0 nodad"
        ))?;
        for node in &test.0.nodes {
            let script = "link=eth0
                ip link set eth0 mtu 1280
                if [ $N = 3 ]; then
                    link=vmbr0
                    ip address flush dev eth0
                    ip link add vmbr0 address 52:54:00:00:00:03 up type bridge forward_delay 0
                    ip link set eth0 master vmbr0
                    ip address add 192.168.50.3/24 dev vmbr0
                    ip route add default via 192.168.50.250
                fi
                ip address add 2001:db8:50::$N/64 dev $link nodad
                ip -6 route add default via 2001:db8:50::250";
            sh(&*node.space()?, &format!("N={}; {script}", node.number()))?;
        }
        swarm::form_with_managers(&test.0, 1)?;
        test.docker("network create --driver overlay app")?;
        test.create("web", "--network app -p 8080:80", "::")?;
        test.create("legacy", "-p 8081:80", "0.0.0.0")?;
        Ok(test)
    }

    fn switch_without_restarts(&self) -> Result<()> {
        let manager = self.0.node(1);
        let tasks = self.docker("service ps --quiet web legacy")?;
        let ipv4 = self.open_sessions("192.168.50.2:8080")?;
        self.refuses(WEB[1])?;

        self.skep("ingress ipv6 on")?;
        WEB.iter().try_for_each(|target| self.serves(target, CLIENT))?;
        self.serves_node(2, WEB[1])?;
        self.refuses(LEGACY)?;
        swarm::wait_for_finding(manager, "ipv4-only", TIMEOUT)?;
        let status = self.skep("status --format json")?;
        ensure!(
            status.contains("service legacy refuses IPv6") && !status.contains("service web refuses"),
            "{status}"
        );

        self.docker("service update --detach --label-add skep.ingress.ipv6=false legacy")?;
        self.wait_for_ipv6_route("legacy", false)?;
        self.wait_for_ipv6_route("web", true)?;
        let ipv6 = self.open_sessions(WEB[1])?;
        manager.restart_agent()?;
        swarm::wait_for_nodes(manager, 3, TIMEOUT)?;
        manager.wait_until_all_applied()?;
        ensure_alive(ipv6)?;

        self.skep("ingress ipv6 off")?;
        self.wait_for_ipv6_route("web", false)?;
        self.refuses(WEB[1])?;
        ensure!(
            self.docker("service ps --quiet web legacy")? == tasks,
            "a task was replaced"
        );
        ensure_alive(ipv4)
    }

    /// Node 3 starts to forward IPv6 for a task. A virtual machine on its bridge must stay connected.
    fn egress(&self) -> Result<()> {
        let node = self.0.node(3);
        self.docker("network create --driver overlay --ipv6 six")?;
        let options = words("--network six --constraint node.hostname==node3");
        let task = swarm::create(&self.0, "caller", &options, "1/1")?.remove(0);
        let _server = self.0.client.start(&words("serve --address ::"))?;
        let get = format!("skep-testbox get http://[{CLIENT}]/");
        eventually("egress", || {
            let output = node.engine(&words(&format!("exec {} {get}", task.id)))?;
            responses(&output, 1, Some("2001:db8:50::3"))
        })?;
        sh(
            &*node.space()?,
            &format!(
                "sysctl -qw net.bridge.bridge-nf-call-ip6tables=1
            ip netns add guest
            ip link add tap100i0 mtu 1280 master vmbr0 up type veth peer name eth0 mtu 1280 netns guest
            ip -n guest address add 2001:db8:50::33/64 dev eth0 nodad
            ip -n guest link set eth0 up
            nsenter --net=/run/netns/guest busybox ping -c 1 -W 30 {CLIENT}
            ip netns delete guest"
            ),
        )?;
        self.docker("service rm caller").map(drop)
    }

    /// An address that another host answers for needs `--force`.
    fn used_address(&self) -> Result<()> {
        const USED: &str = "2001:db8:50::77";
        // A deprecated address does not become the source of the client's connections.
        self.on_client(&format!(
            "ip address add {USED}/64 dev eth0 nodad preferred_lft 0"
        ))?;
        let add = format!("floating-ip add {USED}/64");
        let error = self.0.node(1).skep_output(&words(&add))?.refused()?;
        ensure!(error.contains("is in use by"), "{error}");
        self.skep(&format!("{add} --force"))?;
        self.skep(&format!("floating-ip rm {USED}"))?;
        self.on_client(&format!("ip address delete {USED}/64 dev eth0"))
            .map(drop)
    }

    /// The address's label turns IPv6 on for its service, although the default is off.
    fn dedicated_address(&self) -> Result<()> {
        self.skep(&format!(
            "floating-ip add {DEDICATED}/64 --nodes node.hostname==node2"
        ))?;
        let options = format!(
            "-p 8080:80 --label skep.ingress.floating-ip={DEDICATED} --label skep.ingress.allow={DEDICATED_CLIENT}"
        );
        self.create("shop", &options, "::")?;
        let target = format!("[{DEDICATED}]:8080");
        self.serves(&target, DEDICATED_CLIENT)?;
        (1..=2).try_for_each(|node| self.serves_node(node, &target))?;
        self.refuses(WEB[1])?;
        self.docker("service update --detach --label-add skep.ingress.allow=10.0.0.0/8 shop")?;
        self.0.node(1).wait_until_all_applied()?;
        let replies = self.0.client.get(&format!("http://{target}/"), 1)?;
        ensure!(!replies[0].ok, "{replies:?}");
        Ok(())
    }

    fn failover(&self) -> Result<()> {
        self.skep("ingress ipv6 on")?;
        self.skep(&format!("floating-ip add {SHARED}/64 --nodes node.role==worker"))?;
        // Only an unsolicited advertisement can now change the client's neighbour entry.
        self.on_client("sysctl -qw net.ipv6.neigh.eth0.delay_first_probe_time=600")?;
        eventually("the move", || {
            self.skep(&format!("floating-ip move {SHARED} --to node3"))
                .map(drop)
        })?;
        let target = format!("[{SHARED}]:8080");
        self.serves(&target, CLIENT)?;
        let sessions = self.open_sessions(&target)?;
        self.wait_for_active_node(3)?;

        // The kernel of a node without a lease must be silent, even if it still has the address.
        let bridged = self.0.node(3);
        bridged.stop_agent(Signal::SIGKILL)?;
        sh(
            &*bridged.space()?,
            &format!("ip address replace {SHARED}/128 dev vmbr0 nodad preferred_lft 0"),
        )?;
        self.wait_for_active_node(2)?;
        sh(
            &*bridged.space()?,
            &format!("ip address delete {SHARED}/128 dev vmbr0"),
        )?;
        bridged.start_agent()?;
        eventually("the move", || {
            self.skep(&format!("floating-ip move {SHARED} --to node3"))
                .map(drop)
        })?;
        self.wait_for_active_node(3)?;

        bridged.kill()?;
        self.serves(&target, CLIENT)?;
        self.serves_node(2, &target)?;
        ensure_alive(sessions)?;
        dead_worker_is_reported(self.0.node(1), bridged)
    }

    /// Waits until the node holds the shared address, and is the only one that answers neighbour
    /// solicitations for it.
    fn wait_for_active_node(&self, number: usize) -> Result<()> {
        eventually(&format!("node{number} as the only active node"), || {
            let rows: Vec<Value> = serde_json::from_str(&self.skep("floating-ip ls --format json")?)?;
            let name = self.0.node(number).name();
            ensure!(
                rows.iter()
                    .any(|row| row["address"] == SHARED && row["active_node"] == name),
                "{rows:?}"
            );
            let solicit = ["python3", "-c", include_str!("solicit.py"), SHARED];
            let responders = self.0.client.exec(&solicit)?.ok()?;
            ensure!(
                responders.trim() == number.to_string(),
                "these nodes responded: {responders}"
            );
            Ok(())
        })
    }

    fn wait_for_ipv6_route(&self, service: &str, wanted: bool) -> Result<()> {
        let task = &swarm::containers(&self.0, service)?[0].id;
        eventually(&format!("the routes of {service}"), || {
            let routes = self.docker(&format!("exec {task} cat /proc/net/ipv6_route"))?;
            ensure!(routes.contains("fd736b657000") == wanted, "{routes}");
            Ok(())
        })
    }

    fn serves(&self, target: &str, client: &str) -> Result<()> {
        eventually(target, || {
            let seen = self.0.client.get(&format!("http://{target}/"), 1)?[0].server_info()?;
            ensure!(seen.client == client, "{seen:?}");
            Ok(())
        })
    }

    fn serves_node(&self, number: usize, target: &str) -> Result<()> {
        eventually(&format!("{target} from node{number}"), || {
            let output = self
                .0
                .node(number)
                .testbox(&["get", &format!("http://{target}/")])?;
            client::replies(&output)?[0].server_info().map(drop)
        })
    }

    fn refuses(&self, target: &str) -> Result<()> {
        eventually(&format!("a refusal from {target}"), || {
            let replies = self.0.client.get(&format!("http://{target}/"), 1)?;
            ensure!(replies[0].error == "refused", "{replies:?}");
            Ok(())
        })
    }

    fn open_sessions(&self, target: &str) -> Result<Vec<Sessions>> {
        let pause = Duration::from_millis(100);
        let open = |kind| self.0.client.start_sessions(target, kind, 2, TIMEOUT * 10, pause);
        [SessionKind::Echo, SessionKind::Idle, SessionKind::Stream]
            .into_iter()
            .map(open)
            .collect()
    }

    fn create(&self, name: &str, options: &str, listen: &str) -> Result<()> {
        self.docker(&format!(
            "service create --quiet --detach --name {name} --constraint node.role==manager {options} \
            skep-test skep-testbox serve --address {listen}"
        ))?;
        swarm::wait_for_replicas(self.0.node(1), name, "1/1", TIMEOUT).map(drop)
    }

    fn docker(&self, line: &str) -> Result<String> {
        self.0.node(1).docker_ok(&words(line))
    }

    fn skep(&self, line: &str) -> Result<String> {
        self.0.node(1).skep(&words(line))
    }

    fn on_client(&self, script: &str) -> Result<String> {
        sh(self.0.client.space(), script)
    }
}

fn ensure_alive(groups: Vec<Sessions>) -> Result<()> {
    for group in groups {
        let sessions = group.stop()?;
        ensure!(
            !sessions.is_empty() && sessions.iter().all(|session| session.ok),
            "{sessions:?}"
        );
    }
    Ok(())
}
