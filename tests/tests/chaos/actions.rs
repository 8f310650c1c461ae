//! The random actions that one round of the chaos test can take. At the end of a round, every node is running
//! again.

use std::net::Ipv4Addr;
use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Result, anyhow};
use nix::sys::signal::Signal;
use skep_tests::{Node, until};

use super::world::Role::{Manager, Outside, Worker};
use super::world::World;

/// How long a majority may take to accept a write.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);

pub fn play(world: &mut World) -> Result<()> {
    degrade_one_link(world)?;
    let managers = world.with(&[Manager]);
    let outside = world.with(&[Outside]);
    let workers = world.with(&[Worker]);
    // One manager stays.
    let leaving = &managers[1..][..world.below(managers.len())];
    match world.below(14) {
        0..=4 if !outside.is_empty() => join(world, outside[0], managers[0]),
        0..=6 if !workers.is_empty() => change_roles(world, "promote", &workers, managers[0]),
        0..=2 | 7 if !leaving.is_empty() => leave(world, leaving),
        3 | 4 | 8 if !leaving.is_empty() => {
            let via = managers[world.below(managers.len())];
            change_roles(world, "demote", leaving, via)
        }
        9 | 10 => readdress(world),
        11 => restore(world, &managers, &workers),
        _ => kill(world, &managers),
    }
}

fn sh(node: &Node, script: &str) -> Result<()> {
    node.exec(&["sh", "-ec", script])?.ok().map(drop)
}

/// Makes the link of one node slow and lossy, and restores all other links.
fn degrade_one_link(world: &mut World) -> Result<()> {
    let victim = world.below(world.roles.len());
    let mbit = [8, 20, 100][world.below(3)];
    let loss = world.below(3);
    println!("    {}: {mbit} Mbit/s, {loss} % loss", world.node(victim).name());
    for (at, node) in world.cluster.nodes.iter().enumerate() {
        let (mbit, loss) = if at == victim { (mbit, loss) } else { (1000, 0) };
        let script = format!(
            "tc qdisc replace dev eth0 root tbf rate {mbit}mbit burst 128kb latency 100ms
             nft 'add table inet loss; add chain inet loss in {{ type filter hook input priority -300; }}; flush chain inet loss in'
             test {loss} = 0 || nft add rule inet loss in iifname eth0 numgen random mod 100 lt {loss} drop"
        );
        sh(node, &script)?;
    }
    Ok(())
}

/// Does `work`. In every second round the agent of a member dies meanwhile, and is back after a few seconds.
fn disturbed(world: &mut World, spared: &[usize], work: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut victims = world.with(&[Manager, Worker]);
    victims.retain(|at| !spared.contains(at));
    let Some(&victim) = victims.first().filter(|_| world.below(2) == 0) else {
        return work();
    };
    let after = world.below(8).pow(4) as u64;
    let away = world.below(6000) as u64;
    let node = world.node(victim);
    println!(
        "    the agent of {} dies after {after} ms for {away} ms",
        node.name()
    );
    scope(|scope| {
        let dying = scope.spawn(|| {
            sleep(Duration::from_millis(after));
            node.stop_agent(Signal::SIGKILL)?;
            sleep(Duration::from_millis(away));
            node.start_agent()
        });
        let done = work();
        dying.join().map_err(|_| anyhow!("a thread panicked"))?.and(done)
    })
}

/// Runs a command that may fail, because the manager that it needs has died.
fn attempt(node: &Node, arguments: &[&str]) -> Result<()> {
    let output = node.docker(arguments)?;
    if !output.success() {
        println!("    failed after {:.0?}: {}", output.took, output.stderr.trim());
    }
    Ok(())
}

fn join(world: &mut World, joining: usize, manager: usize) -> Result<()> {
    let role = ["manager", "manager", "worker"][world.below(3)];
    let node = world.node(joining);
    let via = world.node(manager);
    println!("    {} joins as a {role} at {}", node.name(), via.name());
    let token = via.docker_ok(&["swarm", "join-token", "--quiet", role])?;
    let address = world.addresses[manager].to_string();
    disturbed(world, &[], || {
        attempt(node, &["swarm", "join", "--token", &token, &address])
    })
}

fn change_roles(world: &mut World, verb: &str, nodes: &[usize], manager: usize) -> Result<()> {
    let via = world.node(manager);
    println!("    {}: {verb} {:?}", via.name(), names(world, nodes));
    let ids: Vec<String> = nodes.iter().map(|at| world.id(*at)).collect::<Result<_>>()?;
    let arguments: Vec<&str> = ["node", verb]
        .into_iter()
        .chain(ids.iter().map(String::as_str))
        .collect();
    disturbed(world, &[], || attempt(via, &arguments))
}

fn names<'a>(world: &World<'a>, nodes: &[usize]) -> Vec<&'a str> {
    nodes.iter().map(|at| world.node(*at).name()).collect()
}

fn leave_together(nodes: &[&Node]) -> Result<()> {
    scope(|scope| {
        let mut leaving = Vec::new();
        for node in nodes {
            leaving.push(scope.spawn(|| node.docker_ok(&["swarm", "leave", "--force"])));
        }
        for left in leaving {
            left.join().map_err(|_| anyhow!("a thread panicked"))??;
        }
        Ok(())
    })
}

fn leave(world: &mut World, leaving: &[usize]) -> Result<()> {
    println!("    {:?} leave", names(world, leaving));
    let nodes: Vec<&Node> = leaving.iter().map(|at| world.node(*at)).collect();
    disturbed(world, leaving, || leave_together(&nodes))
}

/// One manager dies with its cable pulled. A majority must go on meanwhile.
fn kill(world: &mut World, managers: &[usize]) -> Result<()> {
    let node = world.node(managers[0]);
    println!("    {} is killed", node.name());
    node.cut_keeping_carrier()?;
    node.stop_agent(Signal::SIGKILL)?;
    if managers.len() > 2 {
        let label = format!("round={}", world.below(1 << 20));
        let other = world.node(managers[1]);
        let id = world.id(managers[1])?;
        let (_, took) = until("a write of the majority", ELECTION_TIMEOUT, || {
            other
                .docker_ok(&["node", "update", "--label-add", &label, &id])
                .map(Some)
        })?;
        println!("    the others write after {took:.1?}");
    }
    node.heal_keeping_carrier()?;
    node.start_agent()
}

/// A member gets another address, while its agent runs or while it is off.
fn readdress(world: &mut World) -> Result<()> {
    let at = world.with(&[Manager, Worker])[0];
    let node = world.node(at);
    let before = world.addresses[at];
    let is_off = world.below(2) == 0;
    let [a, b, c, d] = node.address().octets();
    let after = Ipv4Addr::new(a, b, c, if before == node.address() { d + 30 } else { d });
    println!("    {} moves to {after}; agent off: {is_off}", node.name());
    world.addresses[at] = after;
    if is_off {
        node.stop_agent(Signal::SIGTERM)?;
    }
    let script = format!("ip address del {before}/24 dev eth0; ip address add {after}/24 dev eth0");
    sh(node, &script)?;
    if is_off { node.start_agent() } else { Ok(()) }
}

/// All managers go, and a backup comes back on some host, by the steps of docs/guides/swarm-backup.md.
fn restore(world: &mut World, managers: &[usize], workers: &[usize]) -> Result<()> {
    let host = world.with(&[Manager, Outside])[0];
    let saver = world.node(managers[0]);
    let node = world.node(host);
    println!(
        "    the backup of {} is restored on {}",
        saver.name(),
        node.name()
    );
    let file = world.file("swarm.backup");
    let key = world.file("key");
    saver.skep(&["backup", &file])?;
    std::fs::write(&key, saver.skep(&["backup", "--show-key"])?)?;
    leave_together(&managers.iter().map(|at| world.node(*at)).collect::<Vec<_>>())?;
    node.skep(&["restore", &file, "--key-file", &key])?;
    std::fs::remove_file(&file)?;
    let address = world.addresses[host].to_string();
    for worker in workers {
        world.node(*worker).skep(&["swarm", "reconnect", &address])?;
    }
    Ok(())
}
