//! Tests `skep migrate run`, `status` and `undo` on a Docker swarm of three machines
//! (`migrate_multi_host/swarm.rs`): the host-by-host migration under constant requests, the undo, and power
//! cuts in the middle of steps.
//!
//! With `SKEP_POWER_CUTS=all`, long tests follow: the power is cut in every action of every step, and the way
//! back is taken from every step. With any value, the tests show what `skep migrate` prints.

mod swarm;

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use skep_tests::client::Reply;
use skep_tests::suite::{Test, slow};
use skep_tests::until;

use self::swarm::Side;
pub use self::swarm::{Swarm, allow_ssh, with_diagnostics};
use crate::{DEFAULT_TIMEOUT, PRUNE};

const TESTS: &[Test<Swarm>] = &[
    slow("three_hosts_migrate_under_load", |swarm: &Swarm| {
        swarm.with_diagnostics(under_requests)
    })
    .destructive(),
    slow("three_hosts_roll_back_with_their_changes", |swarm: &Swarm| {
        swarm.with_diagnostics(roll_back_with_changes)
    })
    .after("three_hosts_migrate_under_load"),
    slow(
        "three_hosts_resume_or_roll_back_after_power_cuts",
        |swarm: &Swarm| swarm.with_diagnostics(with_power_cuts),
    ),
];

const LONG_TESTS: &[Test<Swarm>] = &[
    slow("three_hosts_regain_dockers_majority", |swarm: &Swarm| {
        swarm.with_diagnostics(with_lost_majority)
    }),
    slow("three_hosts_resume_after_every_cut", |swarm: &Swarm| {
        swarm.with_diagnostics(resume_after_every_cut)
    }),
    slow("three_hosts_roll_back_from_every_step", |swarm: &Swarm| {
        swarm.with_diagnostics(roll_back_from_every_step)
    }),
    slow(
        "three_hosts_migrate_and_roll_back_with_autolock",
        |swarm: &Swarm| swarm.with_diagnostics(with_autolock),
    )
    .destructive(),
];

pub fn tests() -> Vec<Test<Swarm>> {
    match std::env::var("SKEP_POWER_CUTS").as_deref() {
        Ok("all") => [TESTS, LONG_TESTS].concat(),
        _ => TESTS.to_vec(),
    }
}

/// Single connections are lost while Docker drains a host: 2 of 30,000 on an overloaded machine. A port that
/// is not forwarded loses five requests in each second of its host's step, which takes many seconds.
const MAX_LOST_REQUESTS: usize = 10;
const RUN: &str = "run --yes";
const UNDO: &str = "undo --yes";
const SERVICE_IDS: &str = "docker service ls --format '{{.Name}} {{.ID}}' | grep -v ^late";
const SAVED_CERTIFICATE: &str =
    "openssl x509 -noout -subject -in /var/lib/docker/swarm.before-skep/certificates/swarm-node.crt";
const CREATE: &str = "docker service create --detach --no-resolve-image --replicas 0";

/// When the command has printed these texts, one after the other, the machine with this number loses its
/// power.
type Cut = (&'static [&'static str], usize);

/// Each step of the move, cut in each of its actions.
const EVERY_ACTION: &[Cut] = &[
    (&["machine3 moves", "stopping the tasks"], 1),
    (&["leaving Docker Swarm", "machine3: stopping Docker"], 3),
    (&["joining Skep's swarm", "machine3: starting the swarm"], 3),
    (&["starting the services in Skep"], 1),
    (&["making machine2 a worker"], 2),
    (&["stopping the tasks"], 2),
    (&["machine2: moving the Docker Engine's socket"], 2),
    (&["joining Skep's swarm"], 2),
    (&["making machine3 a worker again"], 3),
    (&["starting them in Skep"], 2),
    (&["removing them from Docker Swarm"], 1),
    (&["No host moves", "stopping the tasks"], 1),
    (&["machine1: stopping Docker"], 1),
    (&["joining Skep's swarm"], 1),
    (&["Waiting for the last tasks"], 1),
];
const EVERY_STEP: &[Cut] = &[
    (&["machine3 moves", "leaving Docker Swarm"], 1),
    (&["machine2 moves", "joining Skep's swarm"], 2),
    (&["removing them from Docker Swarm"], 1),
    (
        &["machine1 moves", "machine1: moving the Docker Engine's socket"],
        1,
    ),
];
const IN_UNDO: &[Cut] = &[
    (&["stopping the tasks in Skep"], 2),
    (&["machine1 leaves Skep's swarm"], 1),
    (&["machine3: stopping Docker"], 3),
    (&["making machine2 a manager"], 2),
    (&["starting the services in Docker Swarm"], 1),
];

fn under_requests(swarm: &Swarm) -> Result<()> {
    let first = swarm.first();
    let ids = first.sh(SERVICE_IDS)?;
    refuses_a_closed_tunnel_port(swarm)?;
    let plan = migrate(swarm, "plan", None)?;
    for line in [
        "1. machine3 moves.",
        "stack shop pauses for about",
        "stack spare, stack vault (on shared)",
        "web_app, web_proxy: forwarded ports are not encrypted",
    ] {
        ensure!(plan.contains(line), "the plan lacks {line:?}");
    }
    let (output, replies) = with_requests(swarm, || {
        migrate(swarm, "run machine3 --yes", None)?;
        deploy_meanwhile(swarm)?;
        resume_refuses_a_closed_tunnel_port(swarm)?;
        migrate(swarm, RUN, None)
    })?;
    let failed: Vec<_> = replies.iter().filter(|(_, reply)| !reply.ok).collect();
    println!("    {} of {} requests failed", failed.len(), replies.len());
    for (url, reply) in replies.iter().filter(|(_, reply)| reply.ok) {
        let client = reply.server_info()?.client;
        ensure!(
            client == swarm.machines.client.address().to_string(),
            "{url} saw {client}"
        );
    }
    // Docker would lose its majority on the way back if a demoted manager still had a manager's certificate.
    let role = swarm.machines.machine(2).sh(SAVED_CERTIFICATE)?;
    ensure!(role.contains("swarm-worker"), "{role}");
    ensure!(output.contains("Services: 13. Secrets: 20. Configs: 20. Tasks that run: 14."));
    ensure!(output.contains("All tasks that ran before run again"), "{output}");
    let saved = swarm
        .machines
        .on_all(|machine| machine.sh("ls /var/lib/docker | grep swarm.backup || true"))?;
    ensure!(saved == ["swarm.backup", "swarm.backup", ""], "{saved:?}");
    swarm.wait_until_intact(Side::Skep)?;
    ensure!(first.sh(SERVICE_IDS)? == ids, "a service has another id");
    ensure!(
        failed.len() <= MAX_LOST_REQUESTS,
        "{} requests failed: {:?}",
        failed.len(),
        failed.iter().take(20).collect::<Vec<_>>()
    );
    Ok(())
}

/// The stack `web` has an encrypted network. Like ufw, the rule admits replies.
fn refuses_a_closed_tunnel_port(swarm: &Swarm) -> Result<()> {
    let first = swarm.first();
    let third = swarm.machines.machine(3);
    let rule = format!(
        "INPUT -s {} -p udp --dport 7948 -m conntrack --ctstate NEW -j DROP",
        swarm.machines.machine(2).address()
    );
    third.sh(&format!("iptables -I {rule}"))?;
    let output = first.run(&["skep", "migrate", "run", "--yes"])?;
    third.sh(&format!("iptables -D {rule}"))?;
    let names_port = output
        .stderr
        .trim()
        .ends_with(" s: UDP 7948 of machine3 is closed to machine2");
    ensure!(output.code == 1 && names_port, "{output}");
    let files = first.sh("ls -d /var/lib/docker/swarm*")?;
    ensure!(
        files == "/var/lib/docker/swarm",
        "the migration has begun: {files}"
    );
    Ok(())
}

/// The third machine has moved, and the second is next.
fn resume_refuses_a_closed_tunnel_port(swarm: &Swarm) -> Result<()> {
    let second = swarm.machines.machine(2);
    let rule = format!(
        "INPUT -s {} -p udp --dport 7948 -j DROP",
        swarm.machines.machine(3).address()
    );
    second.sh(&format!("iptables -I {rule}"))?;
    let output = swarm.first().run(&["skep", "migrate", "run", "--yes"])?;
    second.sh(&format!("iptables -D {rule}"))?;
    let names_port = output
        .stderr
        .contains("UDP 7948 of machine2 is closed to machine3");
    ensure!(output.code == 1 && names_port, "{output}");
    Ok(())
}

fn roll_back_with_changes(swarm: &Swarm) -> Result<()> {
    let first = swarm.first();
    first.sh(&format!(
        "docker service rm late; {CREATE} --name later --secret secret7 busybox"
    ))?;
    migrate(swarm, UNDO, None)?;
    swarm.check_worker_reaches_remote_task()?;
    swarm.wait_until_intact(Side::Docker)?;
    let late = first
        .sh("docker service ls --format '{{.Name}}' | grep ^late; docker service rm later >/dev/null")?;
    ensure!(late == "later", "{late}");
    Ok(())
}

/// A new service in Docker Swarm comes along. A service that has moved and is deployed there again is named,
/// and stops the move.
fn deploy_meanwhile(swarm: &Swarm) -> Result<()> {
    let first = swarm.first();
    first.sh(&format!(
        "{CREATE} --name late busybox; {CREATE} --name shop_db busybox"
    ))?;
    until("the agent names the service", DEFAULT_TIMEOUT, || {
        let status = first.sh("systemctl show --property=StatusText skep.service")?;
        Ok(status.contains("shop_db is in both").then_some(()))
    })?;
    for command in [
        &["skep", "status"][..],
        &["skep", "migrate", "status"],
        &["skep", "migrate", "run", "--yes"],
    ] {
        let output = first.run(command)?;
        ensure!(
            output.code == 1 && output.stderr.contains("shop_db is in both"),
            "{output}"
        );
    }
    for number in [2, 3] {
        let output = swarm
            .machines
            .machine(number)
            .run(&["skep", "migrate", "status"])?;
        ensure!(
            output.stderr.contains("Run `skep migrate` only on machine1"),
            "{output}"
        );
    }
    first.sh("docker service rm shop_db").map(drop)
}

/// Polls every host on both ports in host mode five times a second while `work` runs. Returns each reply with
/// its URL.
fn with_requests<T>(swarm: &Swarm, work: impl FnOnce() -> Result<T>) -> Result<(T, Vec<(String, Reply)>)> {
    let is_done = AtomicBool::new(false);
    let poll = |url: String| -> Result<Vec<(String, Reply)>> {
        let mut replies = Vec::new();
        while !is_done.load(Ordering::Relaxed) {
            let load = swarm.machines.client.start_get(
                &url,
                15,
                Duration::from_millis(200),
                Duration::from_secs(20),
            )?;
            replies.extend(load.finish()?.into_iter().map(|reply| (url.clone(), reply)));
        }
        Ok(replies)
    };
    let machines = swarm.machines.all.iter();
    let urls =
        machines.flat_map(|machine| [8001, 8002].map(|port| format!("http://{}:{port}/", machine.address())));
    std::thread::scope(|scope| {
        let poll = &poll;
        let clients: Vec<_> = urls.map(|url| scope.spawn(move || poll(url))).collect();
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        let mut replies = Vec::new();
        for client in clients {
            replies.extend(client.join().ok().context("a client has panicked")??);
        }
        Ok((result?, replies))
    })
}

fn cut(swarm: &Swarm, command: &str, cuts: &[Cut]) -> Result<()> {
    cuts.iter()
        .try_for_each(|cut| migrate(swarm, command, Some(*cut)).map(drop))
}

fn undo(swarm: &Swarm) -> Result<()> {
    migrate(swarm, UNDO, None)?;
    swarm.wait_until_intact(Side::Docker)
}

fn with_power_cuts(swarm: &Swarm) -> Result<()> {
    cut(swarm, RUN, &[EVERY_ACTION[1]])?;
    // The database of this host is in neither swarm now.
    swarm.machines.machine(3).sh(PRUNE)?;
    swarm.check_data()?;
    cut(
        swarm,
        RUN,
        &[(&["making machine2 a worker", "leaving Docker Swarm"], 1)],
    )?;
    undo(swarm)
}

fn resume_after_every_cut(swarm: &Swarm) -> Result<()> {
    cut(swarm, RUN, EVERY_ACTION)?;
    migrate(swarm, RUN, None)?;
    swarm.wait_until_intact(Side::Skep)?;
    cut(swarm, UNDO, IN_UNDO)?;
    undo(swarm)
}

fn roll_back_from_every_step(swarm: &Swarm) -> Result<()> {
    EVERY_STEP
        .iter()
        .try_for_each(|one| cut(swarm, RUN, &[*one]).and_then(|()| undo(swarm)))
}

/// The swarm stays locked.
fn with_autolock(swarm: &Swarm) -> Result<()> {
    let lock = "docker swarm update --autolock >/dev/null; docker swarm unlock-key --quiet >/root/unlock-key";
    swarm.first().sh(lock)?;
    for (command, side) in [(RUN, Side::Skep), (UNDO, Side::Docker)] {
        migrate(swarm, &format!("{command} --key-file /root/unlock-key"), None)?;
        swarm.wait_until_intact(side)?;
    }
    Ok(())
}

/// The second manager loses its power between the two steps of its demotion
/// (`agent/migrate/src/engine/multi_host/role_changes.rs`).
fn with_lost_majority(swarm: &Swarm) -> Result<()> {
    let first = swarm.first();
    let second = swarm.machines.machine(2);
    migrate(swarm, "run machine3 --yes", None)?;
    first.sh("docker node demote machine2")?;
    until("machine2 has left Raft", DEFAULT_TIMEOUT, || {
        Ok((second.sh("docker info --format '{{.Swarm.ControlAvailable}}'")? == "false").then_some(()))
    })?;
    second.cut_power()?;
    // Docker's second step comes within 5 s.
    std::thread::sleep(Duration::from_secs(10));
    second.start()?;
    until("Docker Swarm has no leader", DEFAULT_TIMEOUT, || {
        Ok(first
            .run(&["docker", "node", "ls"])?
            .stderr
            .contains("does not have a leader")
            .then_some(()))
    })?;
    let output = migrate(swarm, "run machine2 --yes", None)?;
    ensure!(output.contains("forcing a new cluster"), "{output}");
    undo(swarm)
}

/// Runs `skep migrate` on the first machine, and returns what it printed. After a power cut, the machine is
/// started again.
fn migrate(swarm: &Swarm, arguments: &str, cut: Option<Cut>) -> Result<String> {
    let script = format!("exec timeout 900 skep migrate {arguments} 2>&1");
    let mut command = swarm.first().command(&["sh", "-c", &script])?;
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let (mut texts, victim) = cut.unwrap_or_default();
    let start = Instant::now();
    let mut output = String::new();
    let is_shown = std::env::var_os("SKEP_POWER_CUTS").is_some();
    for line in BufReader::new(child.stdout.take().context("no pipe")?).lines() {
        let line = format!("{:6.1} {}\n", start.elapsed().as_secs_f64(), line?);
        if is_shown {
            print!("    {line}");
        }
        output += &line;
        let Some((_, rest)) = texts.split_first().filter(|(text, _)| line.contains(**text)) else {
            continue;
        };
        texts = rest;
        if texts.is_empty() {
            println!("    machine{victim} loses its power at: {}", line.trim());
            swarm.machines.machine(victim).cut_power()?;
            swarm.machines.machine(victim).start()?;
        }
    }
    let status = child.wait()?;
    ensure!(
        texts.is_empty() && (cut.is_some() || status.success()),
        "skep migrate {arguments}: {status}, no cut at {texts:?}\n{output}"
    );
    swarm.check_data().with_context(|| output.clone())?;
    Ok(output)
}
