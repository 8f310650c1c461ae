//! Tests that running tasks do not notice a restart or an upgrade of the agent. One machine.

use std::time::Duration;

use anyhow::{Result, ensure};
use skep_tests::suite::{Test, slow};
use skep_tests::{Machine, Machines, SessionKind, swarm};

use super::docker_stop::wait_for;
use super::{DEFAULT_TIMEOUT, install};

pub const TESTS: &[Test<Machines>] = &[
    slow("agent_restarts_fail_no_lookup", lookups),
    slow("agent_restarts_end_no_proxied_connection", proxied_connections),
    slow("agent_restarts_keep_a_manager_unlocked", autolock),
    slow("agent_restarts_wait_for_valid_settings", invalid_settings),
    slow("agent_restarts_need_no_docker_package", without_docker),
];

/// systemd refuses a sixth start within 10 s, unless the unit is reset.
const RESTART: &str = "systemctl reset-failed skep; systemctl restart skep";
const DEPLOY: &str = "docker swarm init
docker network create --driver overlay --attachable app
docker service create --quiet --name web --network app skep-test";
/// Prints one line for each lookup. glibc does not repeat a query, so each one that is lost shows.
const RUN_CLIENT: &str = "docker run --detach --name client --network app \
    --env RES_OPTIONS='attempts:1 timeout:20' busybox \
    sh -c 'while :; do wget -q -O /dev/null http://web/ && echo found; sleep 0.02; done'";
const WITHOUT_STORE: &str = r"mkdir /run/systemd/system/skep.service.d; cd /run/systemd/system/skep.service.d
printf '[Service]\nFileDescriptorStoreMax=0\n' >store.conf; systemctl daemon-reload";
/// The clients of port 7070 go through the proxy of host ports.
const PUBLISH: &str = "docker service create --quiet --name proxied --network app \
    --publish mode=host,published=8080,target=80 skep-test
iptables -t nat -I PREROUTING -p tcp --dport 7070 -j REDIRECT --to-ports 8080";

pub fn build_fixture(machines: Machines) -> Result<Machines> {
    let machine = machines.machine(1);
    install(machine, "/root/skep.deb")?;
    machine.sh(DEPLOY)?;
    Ok(machines)
}

fn agent(machine: &Machine) -> Result<String> {
    machine.sh("systemctl show --value --property MainPID skep")
}

fn lookups(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    machine.sh(RUN_CLIENT)?;
    for script in [RESTART, RESTART, "dpkg --install /root/skep-next.deb"] {
        let before = agent(machine)?;
        machine.sh(script)?;
        ensure!(agent(machine)? != before, "no restart: {script}");
        let lines = machine.sh("docker logs client | wc -l")?;
        wait_for(
            machine,
            &format!("test $(docker logs client | wc -l) -gt $(({lines} + 5))"),
        )?;
    }
    let results = machine.sh("docker logs client 2>&1 | sort --unique")?;
    ensure!(results == "found", "{results}");
    // systemd must not keep a namespace alive.
    wait_for(
        machine,
        "systemctl show --property NFileDescriptorStore skep | grep =0",
    )?;

    // The control shows that this client notices a closed socket.
    machine.sh(&format!(
        "{WITHOUT_STORE}; {RESTART}; rm store.conf; systemctl daemon-reload"
    ))?;
    wait_for(machine, "docker logs client 2>&1 | grep 'bad address'")?;
    machine.sh("docker rm --force client").map(drop)
}

fn proxied_connections(machines: &Machines) -> Result<()> {
    let (machine, client) = (machines.machine(1), &machines.client);
    machine.sh(PUBLISH)?;
    let address = format!("{}:7070", machine.address());
    let pause = Duration::from_millis(10);
    let start = |kind| client.start_sessions(&address, kind, 200, 10 * DEFAULT_TIMEOUT, 20 * pause);
    let requests = client.start_get(&format!("http://{address}/"), 100_000, pause, DEFAULT_TIMEOUT)?;
    let sessions = [start(SessionKind::Echo)?, start(SessionKind::Idle)?];
    for script in [RESTART, RESTART, "dpkg --install /root/skep.deb"] {
        machine.sh(script)?;
        swarm::wait_for_nodes(machine, 1, DEFAULT_TIMEOUT)?;
    }
    let replies = requests.stop()?;
    let failed = Vec::from_iter(replies.iter().filter(|reply| !reply.ok));
    ensure!(!replies.is_empty() && failed.is_empty(), "{failed:?}");
    for started in sessions {
        started.end()?;
        let broken = Vec::from_iter(started.finish()?.into_iter().filter(|session| !session.ok));
        ensure!(broken.is_empty(), "{broken:?}");
    }

    // The control shows that these clients pass the proxy.
    let control = start(SessionKind::Echo)?;
    machine.sh("systemctl reset-failed skep; systemctl stop skep; systemctl start skep")?;
    control.end()?;
    ensure!(
        control.finish()?.iter().all(|session| !session.ok),
        "a stop ended no connection"
    );
    wait_for(machine, "docker service rm proxied")
}

fn autolock(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    let is = |state: &str| {
        let shown = "docker info --format '{{.Swarm.LocalNodeState}}'";
        wait_for(machine, &format!("{shown} | grep -x {state}"))
    };
    let node = machine.sh("docker info --format '{{.Swarm.NodeID}}'")?;
    machine.sh("docker swarm update --autolock")?;
    for script in ["true", "docker swarm unlock-key --rotate"] {
        machine.sh(&format!(
            "{script}; docker swarm unlock-key --quiet >/root/key; {RESTART}"
        ))?;
        is("active")?;
        swarm::wait_for_nodes(machine, 1, DEFAULT_TIMEOUT)?;
    }
    machine.sh("systemctl stop skep")?;
    machine.sh(&format!("! grep '^[0-9a-f]* I--.*{node}' /proc/keys"))?;
    machine.sh(RESTART)?;
    is("locked")?;
    machine.sh("docker swarm unlock </root/key")?;
    wait_for(machine, "docker swarm update --autolock=false")
}

fn invalid_settings(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    let before = agent(machine)?;
    machine.sh("echo 'colour = \"red\"' >>/etc/skep/skep.toml")?;
    let output = machine.run(&["dpkg", "--install", "/root/skep-next.deb"])?;
    ensure!(
        output.code != 0 && output.stderr.contains("there is no setting colour"),
        "{output}"
    );
    ensure!(agent(machine)? == before, "the agent was stopped");
    machine.sh("sed -i /^colour/d /etc/skep/skep.toml; dpkg --install /root/skep-next.deb")?;
    ensure!(agent(machine)? != before, "the agent did not restart");
    swarm::wait_for_nodes(machine, 1, DEFAULT_TIMEOUT).map(drop)
}

/// The agent sees neither Docker's program nor its socket.
fn without_docker(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    let rename = |from: &str, to: &str| {
        format!("for file in /usr/sbin/dockerd $(cat /root/socket); do mv $file{from} $file{to}; done")
    };
    machine.sh("sed -n 's/^ListenStream=//p' /etc/systemd/system/docker.socket.d/skep.conf >/root/socket")?;
    machine.sh(&format!("{}; {RESTART}", rename("", ".away")))?;
    machine.sh(&rename(".away", ""))?;
    swarm::wait_for_nodes(machine, 1, DEFAULT_TIMEOUT).map(drop)
}
