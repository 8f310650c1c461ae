//! Tests a node's network with a real kernel and dockerd. Covers interfaces, routes, firewall rules, DNS,
//! virtual IPs and published ports. Also checks which `docker run` and `network create` commands are refused,
//! and that a leaving node cleans up.

mod encrypted;
mod failed_step;
mod fixture;
mod floating_ip;
mod flow_eviction;
mod outgoing;
mod ports;
mod standalone;
mod udp_senders;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{self, gate, slow};
use skep_tests::until;

use encrypted::encrypted_network_leaks_no_cleartext;
use fixture::{Fixture, inside, start};
use floating_ip::floating_ip_is_only_on_the_active_node;
use flow_eviction::full_flow_table_evicts_and_is_reported;
use outgoing::published_port_does_not_capture_egress_replies;

/// The timeout for anything whose speed is not under test.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let part = match arguments.first().map(String::as_str) {
        Some("alone") => Some(standalone::run(&arguments[1..])),
        Some("tunnel") => Some(standalone::tunnel()),
        _ => None,
    };
    if let Some(result) = part {
        return match result {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("{error:#}");
                println!("error {error:#}");
                ExitCode::FAILURE
            }
        };
    }
    suite::run(
        Fixture::make,
        &[
            gate(
                "every_nft_version_accepts_the_rules",
                every_nft_version_accepts_the_rules,
            ),
            gate("node_interfaces_are_created", node_interfaces_are_created),
            gate(
                "docker_creates_endpoints_with_allocated_addresses",
                docker_creates_endpoints_with_allocated_addresses,
            ),
            gate("non_swarm_requests_are_refused", non_swarm_requests_are_refused),
            gate(
                "subnet_conflict_names_the_bridge",
                subnet_conflict_names_the_bridge,
            ),
            gate("published_ports_are_guarded", published_ports_are_guarded),
            gate(
                "traffic_passes_dockers_forward_policy",
                traffic_passes_dockers_forward_policy,
            ),
            gate("containers_have_egress_and_dns", containers_have_egress_and_dns),
            gate(
                "traffic_passes_firewall_without_dockers_chain",
                traffic_passes_firewall_without_dockers_chain,
            ),
            gate(
                "containers_reach_each_other_and_vips",
                containers_reach_each_other_and_vips,
            ),
            gate(
                "encrypted_network_leaks_no_cleartext",
                encrypted_network_leaks_no_cleartext,
            ),
            slow(
                "encrypted_network_follows_a_new_address",
                encrypted::encrypted_network_follows_a_new_address,
            ),
            gate(
                "published_ports_respond_on_every_node",
                published_ports_respond_on_every_node,
            ),
            gate(
                "ten_thousand_ports_follow_their_task",
                ports::ten_thousand_ports_follow_their_task,
            ),
            gate("the_resolver_has_only_dns", ports::the_resolver_has_only_dns),
            gate(
                "published_port_does_not_capture_egress_replies",
                published_port_does_not_capture_egress_replies,
            ),
            gate(
                "floating_ip_is_only_on_the_active_node",
                floating_ip_is_only_on_the_active_node,
            ),
            gate(
                "docker_run_publishes_on_an_overlay",
                docker_run_publishes_on_an_overlay,
            ),
            slow(
                "udp_senders_follow_a_host_port",
                udp_senders::udp_senders_follow_a_host_port,
            ),
            slow(
                "udp_senders_may_start_before_a_mesh_port",
                udp_senders::udp_senders_may_start_before_a_mesh_port,
            ),
            gate(
                "failed_step_leaves_no_other_step_stale",
                failed_step::failed_step_leaves_no_other_step_stale,
            ),
            gate("endpoints_outlive_the_agent", endpoints_outlive_the_agent),
            gate(
                "full_flow_table_evicts_and_is_reported",
                full_flow_table_evicts_and_is_reported,
            ),
            gate(
                "dns_cleanup_tolerates_unmounted_namespace",
                dns_cleanup_tolerates_unmounted_namespace,
            ),
            gate("leaving_removes_everything", leaving_removes_everything).destructive(),
        ],
    )
}

fn every_nft_version_accepts_the_rules(fixture: &Fixture) -> Result<()> {
    fixture.request_both("rules")?;
    let table = fixture.sh("nft list table inet skep")?;
    ensure!(!table.contains("chain tunnel"), "a stale chain is left: {table}");
    Ok(())
}

fn node_interfaces_are_created(fixture: &Fixture) -> Result<()> {
    let vxlan = fixture.sh("ip -d link show skep-vx")?;
    ensure!(
        vxlan.contains("external") && vxlan.contains("dstport 4789") && vxlan.contains("nolearning"),
        "{vxlan}"
    );
    ensure!(vxlan.contains("mtu 1450") && vxlan.contains("UP"), "{vxlan}");
    let addresses = fixture.sh("ip -4 addr show skep0")?;
    ensure!(addresses.contains("169.254.1.53/32"), "{addresses}");
    let route = fixture.sh("ip route get 169.254.1.1")?;
    let source = format!("src {}", fixture.node().address());
    ensure!(route.contains("dev skep0") && route.contains(&source), "{route}");
    let table = fixture.sh("nft list table inet skep")?;
    ensure!(table.contains("masquerade"), "{table}");
    ensure!(fixture.sh("cat /proc/sys/net/ipv4/conf/skep0/route_localnet")? == "1");
    Ok(())
}

fn docker_creates_endpoints_with_allocated_addresses(fixture: &Fixture) -> Result<()> {
    fixture.request("create-local app")?;
    fixture.request("create-local inside")?;
    let again = fixture.request("create-local app")?;
    let listed = fixture.node().docker_ok(&[
        "network",
        "ls",
        "--no-trunc",
        "--filter",
        "driver=skep",
        "--format",
        "{{.Name}} {{.ID}}",
    ])?;
    ensure!(listed.contains(&format!("app {again}")), "{listed}");
    fixture.run("app", "10.0.1.10", "first")?;
    let inside = fixture
        .node()
        .docker_ok(&["exec", "first", "ip", "addr", "show", "eth0"])?;
    ensure!(
        inside.contains("10.0.1.10/24")
            && inside.contains("02:42:0a:00:01:0a")
            && inside.contains("mtu 1450"),
        "{inside}"
    );
    let routes = fixture.node().docker_ok(&["exec", "first", "ip", "route"])?;
    ensure!(
        routes.contains("default via 10.0.1.1") && routes.contains("169.254.1.53"),
        "{routes}"
    );
    let host = fixture.sh("ip -d link show group 29547; ip route show table 29548; ip neigh")?;
    ensure!(
        host.contains("02:42:00:00:00:01") && host.contains("10.0.1.10 dev skep"),
        "{host}"
    );
    ensure!(host.contains("lladdr 02:42:0a:00:01:0a PERMANENT"), "{host}");
    fixture
        .node()
        .docker_ok(&["network", "connect", "--ip", "10.0.2.10", "inside", "first"])?;
    let routes = fixture.node().docker_ok(&["exec", "first", "ip", "route"])?;
    ensure!(
        routes.contains("10.0.2.0/24 dev eth1") && routes.contains("default via 10.0.1.1"),
        "{routes}"
    );
    fixture.node().docker_ok(&["rm", "-f", "first"])?;
    let host = fixture.sh("ip link show group 29547")?;
    ensure!(host.is_empty(), "{host}");
    Ok(())
}

fn non_swarm_requests_are_refused(fixture: &Fixture) -> Result<()> {
    fixture.request("create-local app")?;
    let refused = fixture.node().docker(&[
        "run",
        "--rm",
        "--network",
        "app",
        "--ip",
        "10.0.1.77",
        "busybox",
        "true",
    ])?;
    ensure!(
        refused.stderr.contains("is not assigned to this node"),
        "{}",
        refused.stderr
    );
    let refused = fixture
        .node()
        .docker(&["network", "create", "-d", "skep", "stray"])?;
    ensure!(
        refused.stderr.contains("are created by Skep"),
        "{}",
        refused.stderr
    );
    fixture.run("app", "10.0.1.10", "first")?;
    fixture.node().docker_ok(&["rm", "-f", "first"])?;
    Ok(())
}

fn subnet_conflict_names_the_bridge(fixture: &Fixture) -> Result<()> {
    fixture
        .node()
        .docker_ok(&["network", "create", "--subnet", "10.0.9.0/25", "lan"])?;
    fixture.request("network wide 4099 10.0.9.0/24 10.0.9.1 -")?;
    let error = fixture
        .request("create-local wide")
        .err()
        .context("the clash went unseen")?
        .to_string();
    ensure!(error.contains("network lan (driver bridge)"), "{error}");
    fixture.node().docker_ok(&["network", "rm", "lan"])?;
    fixture.request("create-local wide")?;
    fixture.request("remove network/wide")?;
    fixture.request("remove-local")?;
    let left = fixture
        .node()
        .docker_ok(&["network", "ls", "-q", "--filter", "name=wide"])?;
    ensure!(left.is_empty(), "{left}");
    Ok(())
}

fn published_ports_are_guarded(fixture: &Fixture) -> Result<()> {
    fixture.request("published web 8080 80")?;
    let table = fixture.sh("nft list table inet skep")?;
    ensure!(table.contains("tcp dport 8080 dnat ip to 169.254.1.1"), "{table}");
    let taken = fixture.node().docker(&[
        "run", "-d", "--name", "taker", "-p", "8080:80", "busybox", "sleep", "9",
    ])?;
    ensure!(
        taken.stderr.contains("address already in use"),
        "{}",
        taken.stderr
    );
    fixture.node().docker_ok(&["rm", "-f", "taker"])?;
    fixture.request("remove published/web")?;
    fixture.node().docker_ok(&[
        "run", "-d", "--name", "taker", "-p", "8080:80", "busybox", "sleep", "60",
    ])?;
    fixture.request("published web 8080 80")?;
    let problems = fixture.request("problems")?;
    ensure!(
        problems.contains("published port 8080/tcp does not work on this node"),
        "{problems}"
    );
    let table = fixture.sh("nft list table inet skep")?;
    ensure!(!table.contains("dport 8080 dnat"), "{table}");
    fixture.node().docker_ok(&["rm", "-f", "taker"])?;
    until("the port is taken over", DEFAULT_TIMEOUT, || {
        Ok(fixture
            .sh("nft list table inet skep")?
            .contains("dport 8080 dnat")
            .then_some(()))
    })?;
    fixture.request("remove published/web")?;
    Ok(())
}

fn traffic_passes_dockers_forward_policy(fixture: &Fixture) -> Result<()> {
    let rules = || fixture.sh("iptables -S FORWARD");
    until("our rules", DEFAULT_TIMEOUT, || {
        Ok(rules()?.contains("-i skep+").then_some(()))
    })?;
    fixture.sh("iptables -S FORWARD | sed -n '/skep+/s/^-A/-D/p' | xargs -L 1 iptables")?;
    fixture.sh("nft delete table inet skep")?;
    until("our rules again", DEFAULT_TIMEOUT, || {
        let there =
            rules()?.matches("skep+").count() == 2 && fixture.sh("nft list tables")?.contains("inet skep");
        Ok(there.then_some(()))
    })?;
    Ok(())
}

fn containers_have_egress_and_dns(fixture: &Fixture) -> Result<()> {
    let policy = fixture.sh("iptables -S FORWARD")?;
    ensure!(policy.contains("-P FORWARD DROP"), "{policy}");
    fixture.request("create-local app")?;
    fixture.run("app", "10.0.1.10", "first")?;
    inside(fixture.node(), "first", "ping -c 1 -W 3 203.0.113.1")?.ok()?;
    inside(fixture.node(), "first", "ping -c 1 -W 3 192.168.50.1")?.ok()?;
    fixture.request("endpoint task20 app - 10.0.1.20 2 -")?;
    let name = inside(fixture.node(), "first", "nslookup task20")?.ok()?;
    ensure!(name.contains("10.0.1.20"), "{name}");
    fixture.request("remove endpoint/app/task20")?;
    fixture.node().docker_ok(&["rm", "-f", "first"])?;
    Ok(())
}

/// After Docker is switched to nftables, iptables keeps its policy, but has no chain for other programs'
/// rules.
fn traffic_passes_firewall_without_dockers_chain(fixture: &Fixture) -> Result<()> {
    fixture.request("create-local app")?;
    fixture.run("app", "10.0.1.10", "first")?;
    let ping = || inside(fixture.node(), "first", "ping -c 1 -W 3 203.0.113.1");
    let deny = "FORWARD -d 203.0.113.1 -j REJECT";
    let dockers_rules = fixture.sh("iptables -S FORWARD | grep -i '^-A.*docker' | grep -v skep")?;
    let change_dockers_rules = |command: &str| {
        let mut rules = dockers_rules.lines().rev();
        rules.try_for_each(|rule| fixture.sh(&rule.replacen("-A", command, 1)).map(drop))
    };
    change_dockers_rules("iptables -D")?;
    fixture.sh(&format!("iptables -A {deny}"))?;
    until("our rules after the administrator's", DEFAULT_TIMEOUT, || {
        let last = fixture.sh("iptables -S FORWARD | tail -n 3")?;
        Ok((last.matches("--comment skep ").count() == 3).then_some(()))
    })?;
    ensure!(!ping()?.success(), "the administrator's rule does not apply");
    fixture.sh(&format!("iptables -D {deny}"))?;
    ping()?.ok()?;
    // Docker is back.
    change_dockers_rules("iptables -I")?;
    ping()?.ok()?;
    fixture.node().docker_ok(&["rm", "-f", "first"])?;
    Ok(())
}

fn containers_reach_each_other_and_vips(fixture: &Fixture) -> Result<()> {
    let one = fixture.cluster.node(1);
    let two = fixture.cluster.node(2);
    fixture.request("create-local app")?;
    fixture.request_other("create-local app")?;
    fixture.run("app", "10.0.1.10", "first")?;
    fixture.run("app", "10.0.1.11", "second")?;
    start(two, "app", "10.0.1.20", "remote", &[])?;
    fixture.request_both("service web app 10.0.1.2")?;
    let refused = inside(one, "first", "skep-testbox get http://web/")?;
    ensure!(refused.stdout.contains("\"refused\""), "{refused:?}");
    for line in [
        "endpoint t10 app - 10.0.1.10 1 -",
        "endpoint t11 app web 10.0.1.11 1 -",
        "endpoint t20 app web 10.0.1.20 2 -",
    ] {
        fixture.request_both(line)?;
    }
    for address in ["10.0.1.11", "10.0.1.20"] {
        inside(one, "first", &format!("ping -c 1 -W 3 {address}"))?.ok()?;
    }
    inside(two, "remote", "ping -c 1 -W 3 10.0.1.10")?.ok()?;
    for name in ["web", "tasks.web", "t20"] {
        for _ in 0..6 {
            let replies = inside(one, "first", &format!("skep-testbox get http://{name}/"))?;
            skep_tests::client::replies(&replies)?[0].server_info()?;
        }
    }
    let names = inside(one, "first", "nslookup tasks.web")?.ok()?;
    ensure!(
        names.contains("10.0.1.11") && names.contains("10.0.1.20"),
        "{names}"
    );
    fixture.request("remove endpoint/app/t20")?;
    let names = inside(one, "first", "nslookup tasks.web")?.ok()?;
    ensure!(!names.contains("10.0.1.20"), "{names}");
    for key in ["endpoint/app/t10", "endpoint/app/t11", "service/app/web"] {
        fixture.request(&format!("remove {key}"))?;
        fixture.request_other(&format!("remove {key}"))?;
    }
    fixture.node().docker_ok(&["rm", "-f", "first", "second"])?;
    two.docker_ok(&["rm", "-f", "remote"])?;
    Ok(())
}

fn published_ports_respond_on_every_node(fixture: &Fixture) -> Result<()> {
    let one = fixture.cluster.node(1);
    let two = fixture.cluster.node(2);
    fixture.request("create-local ingress")?;
    fixture.request_other("create-local ingress")?;
    start(one, "ingress", "10.255.0.11", "first", &[])?;
    start(two, "ingress", "10.255.0.20", "remote", &[])?;
    fixture.request_both("published web 8080 80 10.255.0.11@1 10.255.0.20@2")?;
    for node in [one, two] {
        let replies = fixture
            .cluster
            .client
            .get(&format!("http://{}:8080/", node.address()), 40)?;
        let mut hosts = std::collections::BTreeSet::new();
        for reply in &replies {
            let seen = reply.server_info()?;
            ensure!(
                seen.client
                    .starts_with(&fixture.cluster.client.address().to_string()),
                "{seen:?}"
            );
            hosts.insert(seen.hostname);
        }
        ensure!(hosts.len() == 2, "{} responded: {hosts:?}", node.name());
        for address in ["127.0.0.1", &node.address().to_string()] {
            let url = format!("http://{address}:8080/");
            for _ in 0..4 {
                let seen = skep_tests::client::replies(&node.testbox(&["get", &url])?)?[0].server_info()?;
                ensure!(seen.client == node.address().to_string(), "{url}: {seen:?}");
            }
        }
        // A container on a bridge that carries no program of ours.
        let url = format!("http://{}:8080/", node.address());
        let own = node.docker_ok(&["run", "--rm", "skep-test", "skep-testbox", "get", &url])?;
        ensure!(own.contains("hostname"), "{own}");
    }
    fixture.request("remove published/web")?;
    fixture.request_other("remove published/web")?;
    one.docker_ok(&["rm", "-f", "first"])?;
    two.docker_ok(&["rm", "-f", "remote"])?;
    Ok(())
}

fn docker_run_publishes_on_an_overlay(fixture: &Fixture) -> Result<()> {
    let node = fixture.node();
    fixture.request("create-local app")?;
    start(node, "app", "10.0.1.10", "first", &["-p", "9090:80"])?;
    let url = format!("http://{}:9090/", node.address());
    let replies = fixture.cluster.client.get(&url, 2)?;
    let seen = replies[0].server_info()?;
    ensure!(
        seen.client
            .starts_with(&fixture.cluster.client.address().to_string()),
        "{seen:?}"
    );
    skep_tests::client::replies(&node.testbox(&["get", &url])?)?[0].server_info()?;
    skep_tests::client::replies(&node.testbox(&["get", "http://127.0.0.1:9090/"])?)?[0].server_info()?;
    node.docker_ok(&["rm", "-f", "first"])?;
    Ok(())
}

fn endpoints_outlive_the_agent(fixture: &Fixture) -> Result<()> {
    fixture.request("create-local app")?;
    fixture.run("app", "10.0.1.11", "second")?;
    let before = fixture.sh("ip -o link show group 29547")?;
    fixture.restart(&[])?;
    let after = fixture.sh("ip -o link show group 29547")?;
    ensure!(before == after && !after.is_empty(), "{before} / {after}");
    fixture.node().docker_ok(&["restart", "-t", "0", "second"])?;
    fixture.node().docker_ok(&["rm", "-f", "second"])?;
    ensure!(fixture.sh("ip link show group 29547")?.is_empty());
    Ok(())
}

/// On a busy host, Docker may unmount a container's namespace while the agent removes the DNS rules from it.
/// An empty file stays.
fn dns_cleanup_tolerates_unmounted_namespace(_: &Fixture) -> Result<()> {
    let unmounted = tempfile::NamedTempFile::new()?;
    let released = skep_network::dns::io::container_sockets::remove_redirect(unmounted.path());
    Ok(tokio::runtime::Runtime::new()?.block_on(released)?)
}

fn leaving_removes_everything(fixture: &Fixture) -> Result<()> {
    fixture.request("create-local app")?;
    fixture.request("stop remove")?;
    let left = fixture.sh("ip -o link; nft list tables; iptables -S")?;
    ensure!(!left.contains("skep"), "{left}");
    let networks = fixture
        .node()
        .docker_ok(&["network", "ls", "-q", "--filter", "driver=skep"])?;
    ensure!(networks.is_empty(), "{networks}");
    Ok(())
}
