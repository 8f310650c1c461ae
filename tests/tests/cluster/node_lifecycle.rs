//! Tests one node from `swarm init` to `swarm leave`, on a separate cluster. In between, the node's address
//! changes, its agent dies, and a new volume driver hangs. A client also disconnects in the middle of
//! `swarm leave`. Nothing may be left afterwards. The last test turns on Docker's `userns-remap`.

mod boot;
mod plugins;

use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, swarm, until, wait};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<()>] = &[slow(
    "node_survives_changes_and_cleans_up",
    node_survives_changes_and_cleans_up,
)];

const PORT: &str = "8125";

fn node_survives_changes_and_cleans_up(_: &()) -> Result<()> {
    let cluster = Cluster::builder("life").build()?;
    let node = cluster.node(1);
    plugins::start(node)?;
    plugins::without_a_swarm(node)?;
    node.docker_ok(&["swarm", "init"])?;
    runs_on_an_overlay(node, "first")?;
    plugins::on_a_manager(node)?;
    boot::docker_starts_before_the_network(node)?;
    // This task ignores its stop signal.
    let stubborn = [
        "service",
        "create",
        "--quiet",
        "--detach",
        "--stop-signal",
        "SIGURG",
        "--restart-delay=0s",
        "--publish",
        "8125:80",
        "--name",
        "stubborn",
        "skep-test",
    ];
    node.docker_ok(&stubborn)?;
    swarm::wait_for_replicas(node, "stubborn", "1/1", DEFAULT_TIMEOUT)?;
    engine_changes_are_detected(node)?;
    dead_agent_does_not_block_the_engine(node)?;
    hung_mount_does_not_block_other_tasks(&cluster)?;
    let old = node.address();
    let new = Ipv4Addr::new(192, 168, 50, 34);
    // The address changes once while the agent is down, and once while it runs.
    node.stop_agent(Signal::SIGTERM)?;
    let sockets = node.exec(&["ls", "/run/docker/plugins"])?.ok()?;
    ensure!(!sockets.contains("skep.sock"), "{sockets}");
    readdress(node, old, new)?;
    node.start_agent()?;
    is_reached_at(&cluster, new)?;
    readdress(node, new, old)?;
    is_reached_at(&cluster, old)?;
    leaves_at_once(node)?;
    // An init also completes if its client disconnects, and nothing of the first swarm blocks the second.
    interrupted(node, "/swarm/init", r#"{"ListenAddr":"0.0.0.0:2377"}"#)?;
    let error = node.docker(&["swarm", "init"])?.refused()?;
    ensure!(error.contains("already part of a swarm"), "{error}");
    runs_on_an_overlay(node, "second")?;
    remapped_users_read_their_secrets(node)?;
    node.docker_ok(&["swarm", "leave", "--force"])?;
    Ok(())
}

/// Right after the init: the network is still coming up.
fn runs_on_an_overlay(node: &Node, name: &str) -> Result<()> {
    let start = Instant::now();
    node.docker_ok(&["info"])?;
    println!("    docker info in {:.1?} meanwhile", start.elapsed());
    node.docker_ok(&["network", "create", "--driver", "overlay", "--attachable", "app"])?;
    node.docker_ok(&["run", "--detach", "--network", "app", "--name", name, "skep-test"])?;
    println!(
        "    a container on an overlay {:.1?} after the init",
        start.elapsed()
    );
    Ok(())
}

/// With `userns-remap`, which is switched on while the agent runs.
fn remapped_users_read_their_secrets(node: &Node) -> Result<()> {
    node.engine(&["rm", "--force", "second"])?.ok()?;
    node.remap_users(100_000, 200_000)?;
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, "text\n")?;
    for kind in ["secret", "config"] {
        node.docker_ok(&[kind, "create", "key", &file.path().display().to_string()])?;
    }
    let create = "service create --quiet --detach --name reader --network app --secret source=key,mode=0400 \
                  --config source=key,target=/key,uid=7,gid=8,mode=0400 skep-test";
    node.docker_ok(&create.split_whitespace().collect::<Vec<_>>())?;
    swarm::wait_for_replicas(node, "reader", "1/1", DEFAULT_TIMEOUT)?;
    let id = node.docker_ok(&["ps", "--quiet", "--filter", "name=reader"])?;
    let stat = "stat -c %u:%g /run/secrets/key /key /etc/resolv.conf";
    let script = format!("set -e; grep -q 100000 /proc/self/uid_map; cat /run/secrets/key; {stat}");
    let seen = node.docker_ok(&["exec", &id, "sh", "-c", &script])?;
    ensure!(seen == "text\n0:0\n7:8\n0:0", "{seen}");
    let seen = node.docker_ok(&["exec", "--user", "7", &id, "cat", "/key"])?;
    ensure!(seen == "text", "{seen}");
    node.docker_ok(&["exec", &id, "skep-testbox", "resolve", "reader"])?;
    Ok(())
}

fn engine_changes_are_detected(node: &Node) -> Result<()> {
    // A volume driver whose server is down: a mount waits until the file /run/slowfs/up exists, and fails
    // then.
    let driver = r#"
import http.server, json, os, socketserver, time
class Driver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        request = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        response = {"Implements": ["VolumeDriver"], "Volumes": [], "Capabilities": {"Scope": "local"}}
        if self.path.endswith(".Get"):
            response.update({"Volume": {"Name": "far"}} if b'"far"' in request else {"Err": "no such volume"})
        if self.path.endswith(".Mount"):
            os.makedirs("/run/slowfs", exist_ok=True)
            while not os.path.exists("/run/slowfs/up"):
                time.sleep(0.1)
            response["Err"] = "the server is down"
        body = json.dumps(response).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def address_string(self):
        return "docker"
socketserver.ThreadingUnixStreamServer("/run/docker/plugins/slowfs.sock", Driver).serve_forever()
"#;
    let start = ["sh", "-c", "setsid python3 -c \"$0\" > /dev/null 2>&1 &", driver];
    node.exec(&start)?.ok()?;
    let plugins = [
        "node",
        "inspect",
        "--format",
        "{{json .Description.Engine.Plugins}}",
        "self",
    ];
    until("the new volume driver", DEFAULT_TIMEOUT, || {
        let shown = node.docker_ok(&plugins)?;
        ensure!(shown.contains("slowfs"), "{shown}");
        Ok(Some(()))
    })?;
    Ok(())
}

/// A dead agent must not block the Engine's lists of drivers and volumes. After a crash, its socket still
/// exists.
fn dead_agent_does_not_block_the_engine(node: &Node) -> Result<()> {
    node.stop_agent(Signal::SIGKILL)?;
    let retries = plugin_retries(node)?;
    node.engine(&["volume", "ls"])?.ok()?;
    ensure!(
        plugin_retries(node)? == retries,
        "volume ls waited for the driver"
    );
    node.start_agent()
}

/// Counts how often dockerd has waited for a plugin that is missing or does not respond.
fn plugin_retries(node: &Node) -> Result<usize> {
    let log = std::fs::read_to_string(node.log("dockerd")).context("read the log of dockerd")?;
    let messages = ["Unable to connect to plugin", "Unable to locate plugin"];
    Ok(messages.iter().map(|message| log.matches(message).count()).sum())
}

/// While the mount hangs, the Engine blocks every inspection of that container. An agent that starts inspects
/// all containers.
fn hung_mount_does_not_block_other_tasks(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    let create = "service create --quiet --detach --name stuck --restart-condition none \
        --mount type=volume,source=far,target=/data,volume-driver=slowfs,volume-nocopy skep-test";
    node.docker_ok(&create.split_whitespace().collect::<Vec<_>>())?;
    until("the mount", DEFAULT_TIMEOUT, || {
        node.exec(&["ls", "/run/slowfs"])?.ok().map(Some)
    })?;
    node.stop_agent(Signal::SIGKILL)?;
    node.start_agent()?;
    let running = || node.docker_ok(&["ps", "--quiet", "--filter", "name=stubborn"]);
    let killed = running()?;
    node.docker_ok(&["kill", &killed])?;
    until("the replacement of a killed task", DEFAULT_TIMEOUT, || {
        Ok(Some(running()?).filter(|id| !id.is_empty() && *id != killed))
    })?;
    node.exec(&["touch", "/run/slowfs/up"])?.ok()?;
    swarm::remove(cluster, &["stuck"])
}

/// Changes the node's address, as a new DHCP lease does.
pub fn readdress(node: &Node, before: Ipv4Addr, after: Ipv4Addr) -> Result<()> {
    let script = format!(
        "way=$(ip route show default) && ip address del {before}/24 dev eth0 && ip address add {after}/24 dev eth0 && \
         {{ test -z \"$way\" || ip route replace $way; }}"
    );
    node.exec(&["sh", "-c", &script])?.ok()?;
    Ok(())
}

/// Checks that the node is reachable as a node, as a manager, and through its published port.
fn is_reached_at(cluster: &Cluster, address: Ipv4Addr) -> Result<()> {
    let node = cluster.node(1);
    let format = "{{.Status.State}} {{.Status.Addr}} {{.ManagerStatus.Addr}}";
    let wanted = format!("ready {address} {address}:2377");
    until("the new address", DEFAULT_TIMEOUT, || {
        let shown = node.docker_ok(&["node", "inspect", "--format", format, "self"])?;
        ensure!(shown == wanted, "{shown}");
        Ok(Some(()))
    })?;
    until("a response at the new address", DEFAULT_TIMEOUT, || {
        let url = format!("http://{address}:{PORT}/");
        let responses = cluster.client.get(&url, 1)?;
        Ok(responses[0].ok.then_some(()))
    })?;
    Ok(())
}

/// Sends an init or a leave, and disconnects as soon as the state directory shows that the agent has begun
/// it.
fn interrupted(node: &Node, path: &str, body: &str) -> Result<()> {
    let state = PathBuf::from(format!("/proc/{}/root/var/lib/skep", node.agent()?.pid));
    let files = || [skep_manager::state_dir::MARKER_FILE, "node.json"].map(|name| state.join(name).exists());
    let before = files();
    let host = node.docker_host();
    let socket = host.strip_prefix("unix://").context("no Unix socket")?;
    let mut stream = UnixStream::connect(socket).with_context(|| format!("connect to {socket}"))?;
    write!(
        stream,
        "POST {path} HTTP/1.1\r\nHost: docker\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )?;
    wait::every(Duration::from_millis(5), path, DEFAULT_TIMEOUT, || {
        Ok((files() != before).then_some(()))
    })?;
    Ok(())
}

fn leaves_at_once(node: &Node) -> Result<()> {
    // A leave that waited for this task would exceed the timeout of the command.
    let create = "service create --quiet --detach --name lasting --stop-signal SIGURG --stop-grace-period 1h skep-test";
    node.docker_ok(&create.split_whitespace().collect::<Vec<_>>())?;
    swarm::wait_for_replicas(node, "lasting", "1/1", DEFAULT_TIMEOUT)?;
    let retries = plugin_retries(node)?;
    let start = Instant::now();
    interrupted(node, "/swarm/leave?force=1", "")?;
    // The second request waits for the first.
    let error = node.docker(&["swarm", "leave", "--force"])?.refused()?;
    let took = start.elapsed();
    ensure!(error.contains("This node is not part of a swarm"), "{error}");
    println!("    left in {took:.1?}, with a task that does not stop");
    ensure!(
        plugin_retries(node)? == retries,
        "the leave waited for the driver"
    );
    let tasks = [
        "ps",
        "--all",
        "--quiet",
        "--filter",
        "label=com.docker.swarm.task.id",
    ];
    let left = node.engine(&tasks)?.ok()?;
    ensure!(left.is_empty(), "containers of a swarm that it left: {left}");
    let networks = ["network", "ls", "--quiet", "--filter", "driver=skep"];
    let left = node.engine(&networks)?.ok()?;
    ensure!(left.is_empty(), "networks of a swarm that it left: {left}");
    // The user's own container goes on, without the network.
    let format = "{{.State.Running}} {{len .NetworkSettings.Networks}}";
    let shown = node.engine(&["inspect", "--format", format, "first"])?.ok()?;
    ensure!(shown == "true 0", "{shown}");
    let pins = node
        .exec(&["sh", "-c", "ls /sys/fs/bpf/skep 2>/dev/null || true"])?
        .ok()?;
    ensure!(pins.is_empty(), "maps of a swarm that it left: {pins}");
    Ok(())
}
