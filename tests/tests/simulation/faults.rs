//! The faults of a simulation. Each fault lasts for some seconds and then heals, and faults overlap. A seed
//! uses only some kinds of faults, because a mix of all kinds keeps the swarm from doing anything (Groce et
//! al., "Swarm Testing", ISSTA 2012).

use std::sync::Arc;
use std::time::Duration;

use skep_sim::scheduler::Pause;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::checks;
use crate::host::Host;
use crate::kernel::{self, HostId};
use crate::network::LinkFault;
use crate::world::World;

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    Kill,
    /// A leader hands over first.
    Restart,
    PowerCut,
    PowerCutOfAll,
    Pause(Pause),
    /// All links of one host, in both directions.
    Links(LinkFault),
    /// Between two random groups of hosts.
    Split,
    /// The host loses the other managers, but not the workers.
    CutFromManagers,
    /// Some hosts do not receive the host's packets, or the host does not receive theirs.
    OneWayCut,
    ResetConnections,
    ClockJump,
    SlowDisk,
    HangingEngine,
    EngineRestart,
    ContainerCrash,
}

const ALL: [Fault; 18] = [
    Fault::Kill,
    Fault::Restart,
    Fault::PowerCut,
    Fault::PowerCutOfAll,
    Fault::Pause(Pause::Stopped),
    Fault::Pause(Pause::Frozen),
    Fault::Links(LinkFault::Cut),
    Fault::Links(LinkFault::Lossy),
    Fault::Links(LinkFault::Slow),
    Fault::Split,
    Fault::CutFromManagers,
    Fault::OneWayCut,
    Fault::ResetConnections,
    Fault::ClockJump,
    Fault::SlowDisk,
    Fault::HangingEngine,
    Fault::EngineRestart,
    Fault::ContainerCrash,
];

/// The faults that most often lead to a new leader while the old one has unfinished work. Each seed has some
/// of them.
const LEADER_FAULTS: [Fault; 3] = [
    Fault::PowerCut,
    Fault::Pause(Pause::Frozen),
    Fault::CutFromManagers,
];

/// Skep promises the right time only while most clocks are right. So one clock is wrong at a time.
static WRONG_CLOCK: Mutex<()> = Mutex::const_new(());

/// The kinds of faults for one seed.
pub fn choose(world: &World) -> Vec<Fault> {
    let leader_faults = (0..2).filter_map(|_| world.pick(&LEADER_FAULTS));
    leader_faults
        .chain((0..1 + world.below(5)).filter_map(|_| world.pick(&ALL)))
        .collect()
}

/// The host of the leader with the highest term.
pub fn leader(world: &World) -> Option<HostId> {
    let statuses = world
        .hosts
        .iter()
        .filter_map(|host| Some((checks::raft_status(host.id)?, host.id)));
    let leaders = statuses.filter(|(status, _)| status.is_leader);
    leaders
        .max_by_key(|(status, _)| status.term)
        .map(|(_, host)| host)
}

/// The leader in half of the cases.
pub fn victim(world: &World) -> HostId {
    leader(world)
        .filter(|_| world.one_in(2))
        .unwrap_or_else(|| world.below(world.hosts.len()))
}

/// Returns when the fault has healed.
pub async fn inject(world: Arc<World>, fault: Fault) {
    let host = &world.hosts[victim(&world)];
    let longest_ms = world.pick(&[1500, 6000, 6000, 20_000]).unwrap();
    let time = world.millis(100..longest_ms);
    tracing::info!(host = host.id, ?time, "FAULT {fault:?}");
    match fault {
        Fault::Kill | Fault::Restart | Fault::PowerCut | Fault::Pause(_) => {
            stop(&world, host, fault, time).await
        }
        Fault::PowerCutOfAll => {
            let cut = |host| {
                stop(
                    &world,
                    host,
                    Fault::PowerCut,
                    world.millis(100..longest_ms.min(6000)),
                )
            };
            futures_util::future::join_all(world.hosts.iter().map(cut)).await;
        }
        Fault::Links(trouble) => {
            world
                .network
                .impair(&links(&world, fault, host.id), trouble, time)
                .await
        }
        Fault::Split | Fault::CutFromManagers | Fault::OneWayCut => {
            world
                .network
                .impair(&links(&world, fault, host.id), LinkFault::Cut, time)
                .await;
        }
        Fault::ResetConnections => world.network.reset(),
        Fault::ClockJump => set_clock_wrong(&world, host.id, time).await,
        Fault::SlowDisk => {
            let more = Duration::from_millis(world.pick(&[100, 1000, 8000]).unwrap());
            kernel::with(|kernel| kernel.machine(host.id).disk.delay += more);
            sleep(time).await;
            kernel::with(|kernel| kernel.machine(host.id).disk.delay -= more);
        }
        Fault::HangingEngine => {
            host.engine.lock().hangs_until = Some(Instant::now() + time);
            sleep(time).await;
        }
        Fault::EngineRestart => {
            host.engine.lock().stop();
            sleep(time).await;
            host.engine.lock().is_down = false;
        }
        Fault::ContainerCrash => host.engine.lock().kill_containers(1),
    }
    tracing::info!(host = host.id, "HEALED {fault:?}");
}

/// Does nothing if another fault has stopped the agent.
async fn stop(world: &World, host: &Host, fault: Fault, time: Duration) {
    let Ok(_troubled) = host.troubled.try_lock() else {
        return;
    };
    match fault {
        Fault::Pause(pause) => {
            let process = host.agent().expect("the agent runs").process;
            kernel::with(|kernel| kernel.scheduler.pause(process, pause));
            sleep(time).await;
            return kernel::with(|kernel| kernel.scheduler.resume(process));
        }
        Fault::Restart => host.stop().await,
        Fault::PowerCut => host.cut_power(&mut world.chance.lock()),
        _ => host.kill(),
    }
    sleep(time).await;
    host.start();
}

/// Returns the links that a network fault affects.
fn links(world: &World, fault: Fault, host: HostId) -> Vec<(HostId, HostId)> {
    let all = 0..world.hosts.len();
    let some: Vec<HostId> = all.clone().filter(|_| world.one_in(2)).collect();
    let is_inbound = world.one_in(2);
    let is_impaired = |from: HostId, to: HostId| match fault {
        Fault::Split => some.contains(&from) != some.contains(&to),
        Fault::CutFromManagers => (from == host || to == host) && from.max(to) < world.plan.managers,
        Fault::OneWayCut if is_inbound => to == host && !some.contains(&from),
        Fault::OneWayCut => from == host && !some.contains(&to),
        _ => from == host || to == host,
    };
    let pairs = all.clone().flat_map(|from| all.clone().map(move |to| (from, to)));
    pairs
        .filter(|(from, to)| from != to && is_impaired(*from, *to))
        .collect()
}

async fn set_clock_wrong(world: &World, host: HostId, time: Duration) {
    let Ok(_wrong) = WRONG_CLOCK.try_lock() else {
        return;
    };
    let ahead_s = world.pick(&[20, 3600, 400 * 86_400]).unwrap() * world.pick(&[1, -1]).unwrap();
    tracing::info!(host, ahead_s, "a clock jumps");
    kernel::with(|kernel| kernel.machine(host).clock_ahead_s = ahead_s);
    sleep(time).await;
    kernel::with(|kernel| kernel.machine(host).clock_ahead_s = 0);
}
