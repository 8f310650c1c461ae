//! Tests `skep ingress deny` with a list of 100,000 entries, and the action for fail2ban.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::suite::{Test, slow};
use skep_tests::{Node, client, network, until};

use super::DEFAULT_TIMEOUT;
use super::allow_list::{BROADCAST, OTHER, V6, crafted_packets_do_not_bypass, expect};
use super::fixture::{ADDRESS, Fixture, PORT};

pub const TESTS: &[Test<Fixture>] = &[slow(
    "banned_clients_do_not_connect",
    banned_clients_do_not_connect,
)];

const HOST_PORT: u16 = 8094;

fn deny(fixture: &Fixture, arguments: &[&str]) -> Result<String> {
    fixture.node(1).skep(&[&["ingress", "deny"], arguments].concat())
}

/// Waits until `OTHER` is banned at `to`, or is not. The client's own address must always connect.
fn expect_ban(fixture: &Fixture, to: &str, port: u16, is_banned: bool) -> Result<()> {
    let own = fixture.cluster.client.address().to_string();
    let other = if is_banned { "timeout" } else { OTHER };
    expect(fixture, to, port, [(&own, &own), (OTHER, other)])
}

/// Waits until the node's firewall enforces the bans with this table.
fn wait_for_table(node: &Node, table: &str) -> Result<()> {
    let command = format!("flush chain inet {table} skep_access");
    until(table, DEFAULT_TIMEOUT, || {
        node.exec(&["nft", "--check", &command])?.ok().map(Some)
    })
    .map(drop)
}

fn banned_clients_do_not_connect(fixture: &Fixture) -> Result<()> {
    let space = fixture.cluster.client.space();
    network::configure(space, &[format!("address replace {OTHER}/24 dev eth0")])?;
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let [second, third] = [2, 3].map(|number| fixture.node(number).address().to_string());
    let many = (0..100_000).map(|number| Ipv4Addr::from(0x0b00_0000 + 3 * number).to_string());
    let others = ["192.168.50.248/31".to_string(), V6[1].to_string(), second.clone()];
    let file = directory.path().join("list.txt");
    fs::write(&file, Vec::from_iter(many.chain(others)).join("\n"))?;
    let output = deny(fixture, &["add", "--file", &file.to_string_lossy()])?;
    ensure!(
        output.contains("100003") && output.contains("it is node node2"),
        "{output}"
    );
    let targets = [ADDRESS, &third];
    for to in targets {
        expect_ban(fixture, to, PORT, true)?;
    }
    let drops = fixture.node(3).skep(&["net", "drops"])?;
    ensure!(drops.contains("banned"), "{drops}");
    let url = format!("http://{third}:{PORT}/");
    client::replies(&fixture.node(2).testbox(&["get", &url])?)?[0].server_info()?;
    // The ban affects only published ports.
    let ping = ["busybox", "ping", "-c", "1", "-W", "10", "-I", OTHER, &third];
    fixture.cluster.client.exec(&ping)?.ok()?;
    host_ports_are_closed_on_every_path(fixture, &third)?;

    let error = deny(fixture, &["rm", OTHER]).err();
    let error = format!("{error:?}");
    ensure!(error.contains("but 192.168.50.248/31 covers it"), "{error}");
    // The node learns of the removal only after its agent has restarted.
    fixture.node(3).stop_agent(Signal::SIGTERM)?;
    until("the removal of a ban", DEFAULT_TIMEOUT, || {
        deny(fixture, &["rm", "--force", "192.168.50.248/31"]).map(Some)
    })?;
    expect_ban(fixture, &third, PORT, true)?;
    fixture.node(3).start_agent()?;
    expect_ban(fixture, &third, PORT, false)?;
    wait_for_table(fixture.node(3), "skep_deny_b")?;

    fail2ban_bans_and_unbans(fixture, directory.path(), &third)?;
    deny(fixture, &["add", OTHER, "--for", "1s"])?;
    until("the end of the ban", DEFAULT_TIMEOUT, || {
        Ok(deny(fixture, &["ls", OTHER])?.contains("no bans").then_some(()))
    })?;
    deny(fixture, &["rm", "--all"])?;
    until("the removal of the firewall table", DEFAULT_TIMEOUT, || {
        let tables = fixture.node(3).exec(&["nft", "list", "tables"])?.ok()?;
        Ok((!tables.contains("skep_deny")).then_some(()))
    })?;
    let routes = targets.map(|to| format!("route del {to}/32 dev eth0"));
    network::configure(space, &routes)?;
    network::configure(space, &[format!("address del {OTHER}/24 dev eth0")])?;
    fixture.remove(&["guarded"])
}

/// Publishes a port in host mode on the third node, whose address is `to`.
fn host_ports_are_closed_on_every_path(fixture: &Fixture, to: &str) -> Result<()> {
    let port = format!("--publish=mode=host,published={HOST_PORT},target=80");
    let create = format!(
        "service create --quiet --detach --name guarded --constraint node.hostname==node3 {port} {port},protocol=udp skep-test"
    );
    fixture.node(1).docker_ok(&Vec::from_iter(create.split(' ')))?;
    fixture.wait_for_tasks("guarded", 1)?;
    expect_ban(fixture, to, HOST_PORT, true)?;
    let node = fixture.node(3);
    wait_for_table(node, "skep_deny_a")?;
    node.exec(&["nft", "delete table inet skep_deny_a"])?.ok()?;
    wait_for_table(node, "skep_deny_a")?;
    let node_space = node.space()?;
    let client = fixture.cluster.client.space();
    let change = |verb: &str, flags: &str| {
        let mut spaces = [client, client, &*node_space].into_iter().zip(V6);
        spaces.try_for_each(|(space, address)| {
            network::configure(space, &[format!("address {verb} {address}/64 dev eth0 {flags}")])
        })
    };
    change("replace", "nodad")?;
    let own = fixture.cluster.client.address().to_string();
    let addresses = [(&*own, V6[0]), (OTHER, V6[1])].map(|(v4, v6)| vec![v4, to, BROADCAST, v6, V6[2]]);
    let ways = "broadcast fragments ipv6 ipv6-fragments ipv6-multicast ipv6-options plain tags";
    crafted_packets_do_not_bypass(fixture, HOST_PORT, addresses, ways)?;
    change("del", "")
}

/// Runs fail2ban with the configuration of its package, and one jail that reads a log in `directory`.
fn fail2ban_bans_and_unbans(fixture: &Fixture, directory: &Path, to: &str) -> Result<()> {
    let node = fixture.node(1);
    let root = directory.to_string_lossy();
    let config = format!("{root}/config");
    let copy = std::process::Command::new("cp")
        .args(["-r", "/etc/fail2ban", &config])
        .status()?;
    ensure!(copy.success(), "copy the configuration of fail2ban");
    fs::remove_dir_all(format!("{config}/jail.d"))?;
    let skep = node.agent_program()?.display();
    let files = [
        (
            "action.d/skep.conf",
            include_str!("../../../packaging/fail2ban/skep.conf").to_string(),
        ),
        (
            "action.d/skep.local",
            format!("[Init]\nskep = env -u DOCKER_HOST DOCKER_CONTEXT=default {skep}\n"),
        ),
        (
            "fail2ban.local",
            format!(
                "[Definition]\nsocket = {root}/socket\npidfile = {root}/pid\ndbfile = None\nlogtarget = STDERR\nloglevel = ERROR\n"
            ),
        ),
        (
            "jail.local",
            format!(
                "[login]\nenabled = true\nfilter =\nfailregex = ^login failed from <ADDR>$\ndatepattern = {{NONE}}\n\
                 logpath = {root}/log\nbackend = polling\nmaxretry = 2\nbantime = 1h\nbanaction = skep\n"
            ),
        ),
        ("../log", String::new()),
    ];
    for (name, text) in files {
        fs::write(format!("{config}/{name}"), text)?;
    }
    let _server = node.start_program(&["fail2ban-server", "-c", &config, "-f", "start"])?;
    let mut log = String::new();
    let (bans, _) = until("a ban by fail2ban", DEFAULT_TIMEOUT, || {
        log += &format!("login failed from {OTHER}\n");
        fs::write(format!("{root}/log"), &log)?;
        let bans = deny(fixture, &["ls", OTHER])?;
        Ok(bans.contains(OTHER).then_some(bans))
    })?;
    ensure!(!bans.contains("never"), "{bans}");
    expect_ban(fixture, to, PORT, true)?;
    // fail2ban removes its bans when it stops.
    node.exec(&["fail2ban-client", "-c", &config, "stop"])?.ok()?;
    expect_ban(fixture, to, PORT, false)
}
