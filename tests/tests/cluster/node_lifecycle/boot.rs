//! Tests a boot in which the node gets its IP address late. Docker must not wait for Skep's network.
//! Containers with a restart policy must start once the network is up.

use std::fs;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::{Node, swarm, until};

use crate::DEFAULT_TIMEOUT;

/// The node is in a swarm with the attachable network `app`, on which the container `first` runs.
pub fn docker_starts_before_the_network(node: &Node) -> Result<()> {
    for (name, policy) in [
        ("always", "always"),
        ("stopped", "unless-stopped"),
        ("once", "no"),
    ] {
        let options = ["--network", "app", "--name", name, "--restart", policy];
        node.docker_ok(&[&["run", "--detach"], &options[..], &["skep-test"]].concat())?;
    }
    node.docker_ok(&["stop", "--time", "0", "stopped"])?;
    let inspect =
        |format: &str| node.docker_ok(&["inspect", "--format", format, "always", "stopped", "once"]);
    let pids = inspect("{{if .State.Running}}{{.State.Pid}}{{end}}")?.replace('\n', " ");
    let shell = |script: &str| node.exec(&["sh", "-c", script])?.ok();
    let address = node.address();
    let route = shell("ip route show default")?;
    node.without_dockerd(|| {
        node.stop_agent(Signal::SIGTERM)?;
        shell(&format!(
            "kill -KILL {pids} && ip address del {address}/24 dev eth0"
        ))?;
        is_ready_without_its_network(node)
    })?;
    let errors = inspect("{{.State.Error}}")?;
    ensure!(
        errors.contains("no interface of this node has the data path address"),
        "{errors}"
    );
    let networks = node.docker_ok(&["network", "ls", "--format", "{{.Name}} {{.Driver}}"])?;
    ensure!(
        networks.contains("app overlay") && !networks.contains("app skep"),
        "{networks}"
    );

    shell(&format!("ip address add {address}/24 dev eth0"))?;
    if !route.is_empty() {
        shell(&format!("ip route replace {route}"))?;
    }
    until("the restart of the container", DEFAULT_TIMEOUT, || {
        let states = inspect("{{.State.Status}}")?;
        ensure!(states == "running\nexited\nexited", "{states}");
        Ok(Some(()))
    })?;
    swarm::responding_hosts(node, "always", "http://first/", 1)?;
    node.docker_ok(&["rm", "--force", "always", "stopped", "once"])?;
    Ok(())
}

/// systemd starts Docker when the agent says that it is ready.
fn is_ready_without_its_network(node: &Node) -> Result<()> {
    let log = || fs::read_to_string(node.log("agent"));
    let before = log()?.len();
    node.start_agent()?;
    let (output, _) = until("the agent is ready", DEFAULT_TIMEOUT, || {
        let output = log()?.split_off(before);
        Ok(output.contains("agent: ready").then_some(output))
    })?;
    ensure!(
        !output.contains("the tables are not complete yet"),
        "the agent waited for its network until it gave up"
    );
    Ok(())
}
