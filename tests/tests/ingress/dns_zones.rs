//! Tests DNS zones (`skep dns zone`) with `dig` from outside the swarm. Every node and floating IP must
//! answer over UDP, TCP and TLS. Names must follow changes to services, and a dnsmasq must be able to forward
//! the zone. A flood of queries must not disturb the containers' own resolver.

use std::fs;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{Node, network, target_dir, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::{ADDRESS, Fixture};

pub const TESTS: &[Test<Fixture>] = &[
    slow(
        "a_zone_needs_port_53_on_every_node",
        a_zone_needs_port_53_on_every_node,
    ),
    gate(
        "every_node_serves_zone_over_udp_tcp_and_tls",
        every_node_serves_zone_over_udp_tcp_and_tls,
    ),
    slow("names_follow_services_and_nodes", names_follow_services_and_nodes)
        .after("every_node_serves_zone_over_udp_tcp_and_tls"),
    slow("dnsmasq_forwards_the_zone", dnsmasq_forwards_the_zone)
        .after("every_node_serves_zone_over_udp_tcp_and_tls"),
    slow(
        "idle_connections_do_not_block_clients",
        idle_connections_do_not_block_clients,
    )
    .after("every_node_serves_zone_over_udp_tcp_and_tls"),
    slow(
        "query_flood_does_not_affect_containers",
        query_flood_does_not_affect_containers,
    )
    .after("every_node_serves_zone_over_udp_tcp_and_tls"),
];

const ZONE: &str = "swarm.example.lan";
/// Queries as fast as it can for 3 s, and then prints how many of 1,000 idle connections stayed open.
const FLOOD: &str = r#"
import socket, sys, time
server, question = (sys.argv[1], 53), bytes.fromhex("000100000001000000000000") + b"\3web\5swarm\7example\3lan\0\0\1\0\1"
idle = []
for port in [53, 853] * 500:
    one = socket.socket()
    one.setblocking(False)
    one.connect_ex((server[0], port))
    idle.append(one)
udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
end = time.time() + 3
while time.time() < end:
    for _ in range(100):
        udp.sendto(question, server)
# A busy server may still be accepting. It takes connections in order, so this one is the last.
for port in [53, 853]:
    with socket.create_connection((server[0], port), 30) as last:
        last.shutdown(socket.SHUT_WR)
        last.recv(100)
stood = 0
for one in idle:
    try:
        one.getpeername()
        one.recv(1)
    except BlockingIOError:
        stood += 1
    except OSError:
        pass
print(stood)
"#;

/// The response that `dig` received.
#[derive(Debug, PartialEq)]
struct DigResponse {
    /// Such as `NXDOMAIN`.
    status: String,
    /// Data of the records, without their names.
    answers: Vec<String>,
}

fn dig_response(status: &str, answers: &[&str]) -> DigResponse {
    DigResponse {
        status: status.to_string(),
        answers: answers.iter().map(ToString::to_string).collect(),
    }
}

/// Sends all queries, each a name and a type, over one transport: `+notcp`, `+tcp` or `+tls`.
fn dig(
    fixture: &Fixture,
    server: &str,
    options: &[&str],
    queries: &[(&str, &str)],
) -> Result<Vec<DigResponse>> {
    let server = format!("@{server}");
    let mut words = vec![
        "dig",
        &server,
        "+time=2",
        "+tries=2",
        "+noall",
        "+comments",
        "+answer",
    ];
    words.extend(options);
    words.extend(queries.iter().flat_map(|(name, kind)| [*name, *kind]));
    let text = fixture.cluster.client.exec(&words)?.ok()?;
    let parts = text.split("->>HEADER<<-").skip(1).map(|part| {
        let status = part
            .split("status: ")
            .nth(1)
            .and_then(|rest| rest.split(',').next());
        let records = part
            .lines()
            .skip(1)
            .filter(|line| !line.starts_with(';') && !line.is_empty());
        let data = records.map(|line| line.split_whitespace().skip(4).collect::<Vec<_>>().join(" "));
        let mut answers: Vec<String> = data.collect();
        answers.sort();
        Some(DigResponse {
            status: status?.to_string(),
            answers,
        })
    });
    parts.collect::<Option<_>>().with_context(|| text.clone())
}

fn addresses(fixture: &Fixture, server: &str, name: &str, kind: &str) -> Result<DigResponse> {
    let name = format!("{name}.{ZONE}");
    dig(fixture, server, &["+notcp"], &[(&name, kind)])?
        .pop()
        .context("dig got no response")
}

/// Waits until every live node gives this response.
fn agreed(fixture: &Fixture, name: &str, wanted: &DigResponse) -> Result<()> {
    let (_, took) = until(&format!("{name} to be {wanted:?}"), DEFAULT_TIMEOUT, || {
        for node in fixture.cluster.live_nodes() {
            let found = addresses(fixture, &node.address().to_string(), name, "A")?;
            ensure!(found == *wanted, "{} says {found:?}", node.name());
        }
        Ok(Some(()))
    })?;
    println!(
        "    {name} is {:?} {:?} after {took:.1?}",
        wanted.status, wanted.answers
    );
    Ok(())
}

fn a_zone_needs_port_53_on_every_node(fixture: &Fixture) -> Result<()> {
    let manager = fixture.leader()?;
    let node = fixture.node(5);
    let own = node.address().to_string();
    let rival = node.start_testbox(&["names", "a.example 203.0.113.1", "--listen", &own])?;
    until("the other name server", DEFAULT_TIMEOUT, || {
        dig(fixture, &own, &["+notcp"], &[("a.example", "A")]).map(Some)
    })?;
    let error = manager.skep_output(&["dns", "zone", "add", ZONE])?.refused()?;
    for word in ["node5", "53/udp", &own, "skep-testbox", "nothing was changed"] {
        ensure!(error.contains(word), "{word} is not in: {error}");
    }
    drop(rival);
    let shown = manager.skep(&["dns", "zone", "ls"])?;
    ensure!(shown.contains("no DNS zones"), "{shown}");
    let error = manager.skep_output(&["dns", "zone", "add", "lan"])?.refused()?;
    ensure!(error.contains("use swarm.lan"), "{error}");
    Ok(())
}

fn every_node_serves_zone_over_udp_tcp_and_tls(fixture: &Fixture) -> Result<()> {
    fixture.leader()?.skep(&["dns", "zone", "add", ZONE])?;
    let name = |front: &str| format!("{front}{ZONE}");
    let web = name("wEb.");
    let port = name("_http._tcp.web.");
    let nobody = name("nobody.");
    let queries = [
        (web.as_str(), "A"),
        (&web, "AAAA"),
        (&port, "SRV"),
        (&nobody, "A"),
        (ZONE, "NS"),
        ("example.lan", "A"),
    ];
    let target = format!("0 0 {} web.{ZONE}.", super::fixture::PORT);
    let server = format!("skep-dns.{ZONE}.");
    let wanted = [
        dig_response("NOERROR", &[ADDRESS]),
        dig_response("NOERROR", &[]),
        dig_response("NOERROR", &[&target]),
        dig_response("NXDOMAIN", &[]),
        dig_response("NOERROR", &[&server]),
        dig_response("REFUSED", &[]),
    ];
    let nodes = fixture
        .cluster
        .nodes
        .iter()
        .map(|node| node.address().to_string());
    for server in nodes.chain([ADDRESS.to_string()]) {
        for transport in ["+notcp", "+tcp", "+tls"] {
            let found = dig(fixture, &server, &[transport], &queries)?;
            ensure!(found == wanted, "{server} by {transport}: {found:?}");
        }
    }
    Ok(())
}

fn names_follow_services_and_nodes(fixture: &Fixture) -> Result<()> {
    let manager = fixture.leader()?;
    let [fourth, fifth] = [4, 5].map(|number| fixture.node(number));
    let v6 = "2001:db8:50::4";
    let configure = |word: &str| {
        let line = format!("address {word} {v6}/64 dev eth0");
        network::configure(&*fourth.space()?, &[line])
    };
    configure("add")?;
    let port = "mode=host,published=8094,target=5432";
    let constraints = [
        "node.hostname!=node1",
        "node.hostname!=node2",
        "node.hostname!=node3",
    ];
    let create = [
        "service",
        "create",
        "--quiet",
        "--detach",
        "--name",
        "db",
        "--mode",
        "global",
        "--publish",
        port,
    ];
    let constraints = constraints
        .iter()
        .flat_map(|constraint| ["--constraint", *constraint]);
    let words: Vec<&str> = create
        .into_iter()
        .chain(constraints)
        .chain(["skep-test"])
        .collect();
    manager.docker_ok(&words)?;
    let own = |node: &Node| node.address().to_string();
    agreed(
        fixture,
        "db",
        &dig_response("NOERROR", &[&own(fourth), &own(fifth)]),
    )?;
    until("an IPv6 address", DEFAULT_TIMEOUT, || {
        let found = addresses(fixture, &own(fourth), "db", "AAAA")?;
        ensure!(found == dig_response("NOERROR", &[v6]), "{found:?}");
        Ok(Some(()))
    })?;
    configure("del")?;
    fifth.cut()?;
    until("one node less", DEFAULT_TIMEOUT, || {
        let found = addresses(fixture, &own(fourth), "db", "A")?;
        ensure!(found == dig_response("NOERROR", &[&own(fourth)]), "{found:?}");
        Ok(Some(()))
    })?;
    fifth.heal()?;
    agreed(
        fixture,
        "db",
        &dig_response("NOERROR", &[&own(fourth), &own(fifth)]),
    )?;
    manager.docker_ok(&["service", "rm", "db"])?;
    agreed(fixture, "db", &dig_response("NXDOMAIN", &[]))?;
    // A shared port resolves to the floating IP, which may move.
    fixture.create("shop", 1, 8095, &[])?;
    agreed(fixture, "shop", &dig_response("NOERROR", &[ADDRESS]))?;
    manager.docker_ok(&["service", "scale", "--detach", "shop=0"])?;
    agreed(fixture, "shop", &dig_response("NOERROR", &[]))?;
    let update = ["service", "update", "--quiet", "--detach"];
    manager.docker_ok(
        &[
            &update[..],
            &["--publish-rm", "80/tcp", "--publish-rm", "80/udp", "shop"],
        ]
        .concat(),
    )?;
    agreed(fixture, "shop", &dig_response("NXDOMAIN", &[]))?;
    fixture.remove(&["shop"])?;
    let active = fixture.active_node(manager, ADDRESS)?.number();
    fixture.move_address(ADDRESS, fixture.other_than(&[active])?)?;
    until("an answer of the new active node", DEFAULT_TIMEOUT, || {
        let found = addresses(fixture, ADDRESS, "web", "A")?;
        ensure!(found == dig_response("NOERROR", &[ADDRESS]), "{found:?}");
        Ok(Some(()))
    })?;
    Ok(())
}

/// With the lines of docs/guides/dns.md.
fn dnsmasq_forwards_the_zone(fixture: &Fixture) -> Result<()> {
    let docs = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guides/dns.md"))?;
    let lines = docs.lines().map(str::trim);
    let lines = lines.filter(|line| line.starts_with("server=/") || line.starts_with("rebind-domain-ok="));
    let lines: Vec<&str> = lines.collect();
    ensure!(lines.len() == 3, "{lines:?}");
    let file = target_dir().join("dnsmasq.conf");
    let more = "\nstop-dns-rebind\nno-resolv\nno-hosts\nport=5353\nlisten-address=127.0.0.1\nbind-interfaces\nuser=root\n";
    fs::write(&file, lines.join("\n") + more)?;
    let file = format!("--conf-file={}", file.canonicalize()?.display());
    let mut command = fixture.cluster.client.space().command("dnsmasq");
    command.args(["--keep-in-foreground", "--log-facility=-", &file]);
    let mut dnsmasq = command.stdin(Stdio::null()).spawn().context("start dnsmasq")?;
    let resolved = until("an answer of dnsmasq", DEFAULT_TIMEOUT, || {
        let name = format!("web.{ZONE}");
        let found = dig(fixture, "127.0.0.1", &["-p", "5353"], &[(&name, "A")])?;
        ensure!(found == [dig_response("NOERROR", &[ADDRESS])], "{found:?}");
        Ok(Some(()))
    });
    let program = skep_tests::runs::Process::child_of(dnsmasq.id())?;
    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(program.pid),
        nix::sys::signal::Signal::SIGTERM,
    )?;
    dnsmasq.wait()?;
    resolved.map(drop)
}

fn idle_connections_do_not_block_clients(fixture: &Fixture) -> Result<()> {
    const CROWD: &str = "192.168.50.128/27";
    let client = &fixture.cluster.client;
    let server = fixture.node(3).address().to_string();
    let route = |word| {
        client
            .exec(&["ip", "route", word, "local", CROWD, "dev", "lo"])?
            .ok()
    };
    route("add")?;
    let result = client.exec(&["python3", "-c", include_str!("crowd.py"), &server, CROWD]);
    route("del")?;
    result?.ok().map(drop)
}

fn query_flood_does_not_affect_containers(fixture: &Fixture) -> Result<()> {
    let manager = fixture.leader()?;
    manager.docker_ok(&["network", "create", "-d", "overlay", "inner"])?;
    let placement = ["--network", "inner", "--constraint", "node.hostname==node2"];
    let tasks = fixture.create("asking", 1, 8096, &placement)?;
    let node = fixture.node(2);
    let server = node.address().to_string();
    let mut flood = fixture.cluster.client.space().command("python3");
    let flood = flood
        .args(["-c", FLOOD, &server])
        .stdout(Stdio::piped())
        .spawn()?;
    let mut queries = 0;
    let query = [
        "exec",
        &tasks[0].id,
        "skep-testbox",
        "resolve",
        "asking",
        "--timeout-ms",
        "1000",
    ];
    for _ in 0..10 {
        node.docker_ok(&query)?;
        queries += 1;
    }
    let output = flood.wait_with_output()?;
    let kept_open: usize = String::from_utf8_lossy(&output.stdout).trim().parse()?;
    println!("    {queries} answers inside; {kept_open} of 1000 idle connections stayed open");
    ensure!(
        (1..=32).contains(&kept_open),
        "{kept_open} connections of one client"
    );
    // A client with a normal query rate gets responses again.
    until("an answer after the flood", DEFAULT_TIMEOUT, || {
        let found = addresses(fixture, &server, "web", "A")?;
        ensure!(found == dig_response("NOERROR", &[ADDRESS]), "{found:?}");
        Ok(Some(()))
    })?;
    fixture.remove(&["asking"])?;
    manager.docker_ok(&["network", "rm", "inner"])?;
    let removed = manager.skep(&["dns", "zone", "rm", ZONE])?;
    ensure!(removed.contains(ZONE), "{removed}");
    until("the end of the server", DEFAULT_TIMEOUT, || {
        let there = node.exec(&["nft", "list", "table", "inet", "skep_dns"])?;
        Ok((!there.success()).then_some(()))
    })?;
    Ok(())
}
