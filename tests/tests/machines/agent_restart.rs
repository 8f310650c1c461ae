//! Tests that running tasks do not notice a restart or an upgrade of the agent. One machine.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use skep_tests::suite::{Test, slow};
use skep_tests::{Machine, Machines, SessionKind, command, swarm};

use super::docker_stop::wait_for;
use super::{DEFAULT_TIMEOUT, install};

pub const TESTS: &[Test<Machines>] = &[
    slow("agent_restarts_fail_no_lookup", lookups),
    slow("agent_restarts_end_no_proxied_connection", proxied_connections),
    slow("agent_restarts_end_no_exec", exec),
    slow(
        "agent_restarts_free_the_ports_of_ended_containers",
        ended_container,
    ),
    slow("agent_restarts_keep_a_manager_unlocked", autolock),
    slow("agent_restarts_wait_for_valid_settings", invalid_settings),
    slow("agent_restarts_need_no_docker_package", without_docker),
];

const RESTART: &str = "systemctl restart skep";
const DEPLOY: &str = "docker swarm init
docker network create --driver overlay --attachable app
docker service create --quiet --name web --network app skep-test";
/// The loop's body for the resolvers of glibc, musl and Go. Each prints one line for a lookup.
const CLIENTS: [(&str, &str); 3] = [
    ("glibc", "wget -q -O /dev/null http://web/ && echo found"),
    ("musl", "/host/lookup"),
    (
        "go",
        "/usr/bin/docker --host tcp://web:80 kill any >/dev/null && echo found || echo bad address",
    ),
];
/// No resolver repeats a query, so each one that is lost shows.
const RUN_CLIENT: &str = "docker run --detach --network app --dns-option attempts:1 --dns-option timeout:20 \
    --env GODEBUG=netdns=go -v /root:/host:ro -v /usr:/usr:ro -v /lib:/lib:ro -v /lib64:/lib64:ro";
const MUSL_CLIENT: &str = r#"#include <netdb.h>
#include <stdio.h>
int main(void) { struct addrinfo *list; puts(getaddrinfo("web", 0, 0, &list) ? "bad address" : "found"); }"#;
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
    let dir = tempfile::tempdir()?;
    fs::write(dir.path().join("lookup.c"), MUSL_CLIENT)?;
    let mut compile = Command::new("musl-gcc");
    compile
        .args(["-static", "-o", "lookup", "lookup.c"])
        .current_dir(&dir);
    command::run(&mut compile, DEFAULT_TIMEOUT)?.ok()?;
    machine.put(&dir.path().join("lookup"), "/root/lookup")?;
    machine.sh("chmod +x /root/lookup")?;
    for (name, lookup) in CLIENTS {
        machine.sh(&format!(
            "{RUN_CLIENT} --name {name} busybox sh -c 'while :; do {lookup}; sleep 0.02; done'"
        ))?;
    }
    for script in [RESTART, RESTART, "dpkg --install /root/skep-next.deb"] {
        let before = agent(machine)?;
        machine.sh(script)?;
        ensure!(agent(machine)? != before, "no restart: {script}");
        for (name, _) in CLIENTS {
            let lines = machine.sh(&format!("docker logs {name} | wc -l"))?;
            wait_for(
                machine,
                &format!("test $(docker logs {name} | wc -l) -gt $(({lines} + 5))"),
            )?;
        }
    }
    for (name, _) in CLIENTS {
        let results = machine.sh(&format!("docker logs {name} 2>&1 | sort --unique"))?;
        ensure!(results == "found", "{name}: {results}");
    }
    // systemd must not keep a namespace alive.
    wait_for(
        machine,
        "systemctl show --property NFileDescriptorStore skep | grep =0",
    )?;

    // The control shows that a closed socket fails lookups. Go's client does not show that.
    machine.sh(&format!(
        "{WITHOUT_STORE}; {RESTART}; rm store.conf; systemctl daemon-reload"
    ))?;
    for name in ["glibc", "musl"] {
        wait_for(machine, &format!("docker logs {name} 2>&1 | grep 'bad address'"))?;
    }
    machine.sh("docker rm --force glibc musl go").map(drop)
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
    machine.sh("systemctl stop skep; systemctl start skep")?;
    control.end()?;
    ensure!(
        control.finish()?.iter().all(|session| !session.ok),
        "a stop ended no connection"
    );
    wait_for(machine, "docker service rm proxied")
}

/// The docker CLI takes the end of the connection for the end of the command, and would exit with 0.
fn exec(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    let output = machine.sh(&format!(
        "docker run --detach --name box busybox sleep 1d >/dev/null
        docker exec box sh -c 'touch /begun; until test -e /end; do sleep 0.1; done; echo whole' &
        until docker exec box test -e /begun; do sleep 0.1; done
        {RESTART}; docker exec box touch /end; wait $!; docker rm --force box >/dev/null"
    ))?;
    ensure!(output == "whole", "{output}");
    Ok(())
}

/// Docker gives up telling the driver after 45 s.
fn ended_container(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    wait_for(
        machine,
        "docker run --detach --name plain --network app --publish 8084:80 skep-test",
    )?;
    machine.sh("systemctl stop skep; docker kill plain || true")?;
    let state = "docker inspect --format '{{.State.Status}}' plain | grep exited";
    wait_for(machine, state)?;
    machine.sh("systemctl start skep")?;
    swarm::wait_for_nodes(machine, 1, DEFAULT_TIMEOUT)?;
    wait_for(machine, "docker start plain")?;
    wait_for(machine, "curl --max-time 2 http://127.0.0.1:8084/")?;
    machine.sh("docker rm --force plain").map(drop)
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
