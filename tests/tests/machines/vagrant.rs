//! Runs the scripts in `vagrant/` in the order of the Vagrantfile. They must form a swarm and deploy an
//! example, and a second run must change nothing.

use anyhow::{Context, Result, ensure};
use skep_tests::client::count_by_host;
use skep_tests::swarm::{self, Docker};
use skep_tests::{Machine, Machines, until, workspace};

use super::DEFAULT_TIMEOUT;

/// The files that the Vagrantfile uploads, each with its path in a machine.
const FILES: [(&str, &str); 3] = [
    ("vagrant/provision.sh", "/root/provision.sh"),
    ("vagrant/swarm.sh", "/root/swarm.sh"),
    ("examples/whoami.yml", "/root/whoami.yml"),
];
const KEY: &str = "/root/join-key";

/// Gives the machines what they have under Vagrant: the files, the key, an SSH server and the example's
/// image.
pub fn prepare(machines: &Machines) -> Result<()> {
    let key = machines.machine(1).sh(&format!(
        "systemctl start ssh; ssh-keygen -q -t ed25519 -N '' -f {KEY}; cat {KEY}"
    ))?;
    machines.on_all(|machine| {
        for (from, to) in FILES {
            machine.put(&workspace().join(from), to)?;
        }
        machine.sh(&format!("cat >{KEY} <<'END'\n{key}\nEND"))?;
        machine.docker_ok(&["tag", "skep-test", "traefik/whoami"])
    })?;
    Ok(())
}

/// Installs the package, and returns the output.
pub fn provision(machine: &Machine) -> Result<String> {
    machine.sh("sh /root/provision.sh /root/skep.deb")
}

/// Makes a swarm of three managers. Checks the example, and then removes it.
pub fn form_swarm(machines: &Machines) -> Result<()> {
    let url = join_and_deploy(machines)?;
    swarm::wait_for_nodes(machines.machine(1), 3, DEFAULT_TIMEOUT)?;
    until(&format!("responses from {url}"), DEFAULT_TIMEOUT, || {
        count_by_host(&machines.client.get(&url, 3)?).map(Some)
    })?;
    let before = example_containers(machines)?;
    ensure!(
        join_and_deploy(machines)? == url,
        "the second run has another URL"
    );
    ensure!(
        example_containers(machines)? == before,
        "the second run replaced a task"
    );
    let keys = machines.machine(1).sh("cat /root/.ssh/authorized_keys")?;
    ensure!(keys.lines().count() == 1, "{keys}");

    let last = machines.machine(3);
    let script = "SWARM_TIMEOUT=1 sh /root/swarm.sh deploy /root/whoami.yml 4";
    let error = last.run(&["sh", "-c", script])?.refused()?;
    ensure!(error.contains("while waiting for 4 ready nodes"), "{error}");

    last.docker_ok(&["stack", "rm", "whoami"])?;
    until("the removal of the example", DEFAULT_TIMEOUT, || {
        Ok(example_containers(machines)?.concat().is_empty().then_some(()))
    })?;
    Ok(())
}

/// Returns the URL that the last script prints.
fn join_and_deploy(machines: &Machines) -> Result<String> {
    let first = machines.machine(1).address();
    for machine in &machines.all {
        run_script(machine, &format!("join {KEY} {first} {}", machine.address()))?;
    }
    let output = run_script(machines.machine(3), "deploy /root/whoami.yml 3")?;
    let url = output.split_whitespace().find(|word| word.starts_with("http://"));
    Ok(url.with_context(|| format!("no URL: {output}"))?.to_string())
}

/// Runs `swarm.sh`. Its timeout is shorter than the harness's, so that a failure shows the script's message.
fn run_script(machine: &Machine, arguments: &str) -> Result<String> {
    let timeout = DEFAULT_TIMEOUT.as_secs();
    let output = machine.sh(&format!(
        "SWARM_TIMEOUT={timeout} sh /root/swarm.sh {arguments} 2>&1"
    ))?;
    ensure!(!output.contains("SWMTKN"), "a join token is printed: {output}");
    Ok(output)
}

/// Returns the ids of the example's containers on each machine.
fn example_containers(machines: &Machines) -> Result<Vec<String>> {
    machines.on_all(|machine| machine.docker_ok(&["ps", "--quiet", "--filter", "name=whoami"]))
}
