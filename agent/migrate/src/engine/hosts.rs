//! `skep migrate run` for a swarm of several hosts. Migrates them one after the other, coordinated by one old manager, which goes last.
//!
//! In reading order:
//! - `skep_migrate::core::steps` orders the steps, and `hosts/tell.rs` describes them (`plan`, `status`, the summary).
//! - `hosts/record.rs` persists the progress between two runs.
//! - `hosts/link.rs` connects to a host through SSH, and `hosts/serve.rs` handles the requests of `hosts/orders.rs` there.
//! - `hosts/mover.rs` polls both swarms, and keeps the hosts' port forwarding up to date.
//! - `hosts/baseline.rs` records the running tasks before each step, and compares them at the end.
//! - `hosts/step.rs` executes a step, and `hosts/undo.rs` rolls back. Both change roles in the old swarm through `hosts/roles.rs`.

mod baseline;
mod link;
mod mover;
mod orders;
mod record;
mod roles;
pub mod serve;
mod step;
mod tell;
mod undo;

use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use skep_client::prompt::confirm;
use skep_host::say;
use skep_model::{Node, NodeState, TaskState};
use skep_orchestrator::state::node_name;

use self::mover::{Mover, PATIENCE, TASK_PATIENCE, World};
use self::orders::{Order, Swarm};
pub use self::record::Record;
use crate::core::groups::Group;
use crate::core::import::{ImportError, on_wrong_side};
use crate::core::needs::may_overlap;
use crate::core::old::{OldSwarm, OldTask};
use crate::core::steps::Step;
use skep_client::json::{list, text};
use skep_host::docker_socket::of_engine;

use self::record::{Host, Ids, Phase};
use self::step::first_not_running;
use super::engine_api::Api;
use super::parcel::Parcel;
use super::progress::{self, Counts};
use super::reading::{Consent, Reader, Source, is_in_docker_swarm};
use super::retry::retry;
use super::{inventory, verify};

/// Prevents two commands from coordinating the same migration.
const LOCK: &str = "/run/skep-migrate.lock";
const AGAIN: &str = "the move has stopped. `skep migrate run` goes on, and `skep migrate undo` goes back";

#[derive(Debug, clap::Args)]
pub struct Reach {
    /// The command that reaches another host as root, with {address} or {name} in the place of the host. For example:
    /// 'ssh admin@{name} sudo' [default: ssh root@{address}]
    #[arg(long, value_name = "COMMAND")]
    ssh: Option<String>,
}

/// Whether this host has begun a multi-host migration, or is a manager of a Docker swarm that needs one.
pub fn are_several(folder: &Path, reader: &mut Reader) -> anyhow::Result<bool> {
    let is_in_docker = is_in_docker_swarm(folder);
    Ok(Record::path(folder).exists() || (is_in_docker && reader.read_quietly(folder)?.nodes.len() > 1))
}

/// Connects to all hosts. Resumes the migration that this host has begun, or else prepares a new one. Changes nothing.
async fn open(folder: PathBuf, mut reader: Reader, reach: Reach) -> anyhow::Result<Mover> {
    if let Some(mut record) = Record::load(&folder)? {
        record.ssh = reach.ssh.unwrap_or(record.ssh);
        record.choices = reader.follow(record.choices);
        return Mover::connect(folder, record, reader).await;
    }
    let old = reader.read(&folder)?;
    // Translate once to detect invalid options, which later reads ignore.
    reader.translate(&old, None)?;
    let record = Record {
        hosts: hosts_of(&old).await?,
        own: old.read_from.clone(),
        ssh: reach.ssh.unwrap_or_else(|| link::SSH.to_string()),
        choices: Default::default(),
        before: Counts::of(&old),
        baseline: Default::default(),
        places: Default::default(),
        moved: Ids::new(),
        phase: Phase::BetweenSteps,
    };
    record.own_host()?;
    say!("checking {} hosts", record.hosts.len());
    let mut mover = Mover::connect(folder, record, reader).await?;
    let facts = mover.facts().await?;
    if let Some(host) = mover
        .record
        .hosts
        .iter()
        .find(|host| !facts[&host.id].works_in(Swarm::Docker))
    {
        bail!(
            "{} does not work in this Docker swarm. If a move has begun, go on where it was started",
            host.name
        );
    }
    let check = |host: &Host| Order::Check {
        address: host.address,
    };
    mover.record.choices.firewalls = mover.order_all(&mover.record.hosts, check).await?;
    let inventories = mover.inventories(|_| Order::Inventory).await?;
    mover.set_volumes(inventories);
    Ok(mover)
}

/// The addresses come from Docker's API. The files often have 0.0.0.0 or 127.0.0.1 as the address of a manager.
async fn hosts_of(old: &OldSwarm) -> anyhow::Result<Vec<Host>> {
    let listed = Api(&of_engine(None)).get("/nodes").await;
    let listed = listed.context(
        "the Docker swarm does not answer. A swarm that no longer works needs `skep migrate rescue`",
    )?;
    let address = |id: &str| -> Option<IpAddr> {
        let node = list(&listed).iter().find(|node| node["ID"] == id)?;
        let of_manager = text(&node["ManagerStatus"]["Addr"]).parse::<SocketAddr>().ok();
        of_manager
            .map(|address| address.ip())
            .or_else(|| text(&node["Status"]["Addr"]).parse().ok())
    };
    let host = |node: &Node| {
        let name = node_name(node).to_string();
        ensure!(
            node.state() != NodeState::Down,
            "the node {name} is down: start it, or remove it with `docker node rm {}`",
            node.id
        );
        Ok(Host {
            id: node.id.clone(),
            address: address(&node.id).with_context(|| format!("the node {name} has no address"))?,
            spec: node.spec.clone(),
            name,
        })
    };
    let mut hosts = old
        .nodes
        .iter()
        .map(host)
        .collect::<anyhow::Result<Vec<Host>>>()?;
    hosts.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(hosts)
}

fn lock() -> anyhow::Result<File> {
    let file = File::create(LOCK).with_context(|| format!("create {LOCK}"))?;
    ensure!(
        file.try_lock().is_ok(),
        "another `skep migrate` is at work on this host"
    );
    Ok(file)
}

/// `skep migrate plan`. If a host is not ready for the migration, the plan is still shown, and the command fails.
pub async fn plan(folder: PathBuf, reader: Reader, reach: Reach) -> anyhow::Result<()> {
    match open(folder.clone(), reader.clone(), reach).await {
        Ok(mut mover) => {
            show_plan(&mut mover, None).await?;
            say!("Nothing was changed. `skep migrate run` takes these steps.");
            Ok(())
        }
        Err(error) if Record::path(&folder).exists() => Err(error),
        Err(error) => {
            let mut reader = reader;
            let old = reader.read_quietly(&folder)?;
            let own = old.nodes.iter().find(|node| node.id == old.read_from);
            say!("{}\n", reader.plan(&old, &reader.translate(&old, own)?));
            Err(error.context("nothing was changed, and the move could not begin"))
        }
    }
}

async fn show_plan(mover: &mut Mover, until: Option<&str>) -> anyhow::Result<World> {
    let world = mover.look().await?;
    let measured = mover.order_all(&mover.record.hosts, |_| Order::Measure).await?;
    let ids = mover.record.hosts.iter().map(|host| host.id.clone());
    say!(
        "{}\n",
        tell::plan(mover, &world, &ids.zip(measured).collect(), until)
    );
    let inventories = mover.inventories(|_| Order::Inventory).await?;
    let hosts = mover.record.hosts.iter();
    inventory::show_anonymous_volumes(hosts.map(|host| (host.name.as_str(), &inventories[&host.id])));
    Ok(world)
}

pub async fn status(folder: PathBuf, reader: Reader, reach: Reach) -> anyhow::Result<()> {
    let record = Record::load(&folder)?.context("no move has begun")?;
    say!("{}", tell::phase(&record));
    match record.phase {
        Phase::Done => return progress::show().await,
        // Skep's swarm may be gone already.
        Phase::Undoing { .. } => return Ok(()),
        _ => {}
    }
    // If another command is running, it keeps the port forwarding table up to date itself.
    let lock = lock();
    let mut mover = open(folder, reader, reach).await?;
    let renews = lock.is_ok() && mover.record.phase == Phase::BetweenSteps;
    if renews {
        mover.read_firewalls().await?;
    }
    let world = mover.look().await?;
    let sealed = Parcel::beside(&mover.folder).load()?.map(|backup| backup.state);
    say!(
        "\n{}",
        tell::sides(&mover.record, &world, &sealed.unwrap_or_default())
    );
    if renews {
        mover.pass_on(&world).await?;
    }
    refuse_wrong_side(&world)
}

/// Migrates all hosts, or stops after the host `until`.
pub async fn run(
    folder: PathBuf,
    reader: Reader,
    reach: Reach,
    consent: Consent,
    until: Option<String>,
) -> anyhow::Result<()> {
    let _lock = lock()?;
    let has_begun = Record::path(&folder).exists();
    let mut mover = open(folder, reader, reach).await?;
    let until = until.map(|name| {
        let host = mover
            .record
            .hosts
            .iter()
            .find(|host| host.name == name || host.id == name);
        host.map(|host| host.id.clone())
            .with_context(|| format!("the swarm has no node {name}"))
    });
    let until = until.transpose()?;
    match mover.record.phase {
        Phase::Done => {
            say!("All hosts have moved already.");
            progress::show().await?;
            if mover.record.baseline.is_empty() {
                return Ok(());
            }
            mover.forget_removed_services().await?;
            return mover.verify(verify::START_TIMEOUT).await;
        }
        Phase::Undoing { .. } => bail!("the move is being undone: finish that with `skep migrate undo`"),
        _ => {}
    }
    if has_begun {
        say!("{}", tell::phase(&mover.record));
        confirm(consent.yes, "Go on with the move?")?;
        mover
            .order_all::<()>(&mover.record.hosts, |_| Order::Wake)
            .await?;
        mover.read_firewalls().await?;
        mover.forget_removed_services().await?;
    } else {
        let world = show_plan(&mut mover, until.as_deref()).await?;
        mover.reader.check(&world.docker, &consent)?;
        confirm(consent.yes, "Take these steps?")?;
        let managers = mover.record.hosts.iter().filter(|host| host.is_manager());
        mover.order_all::<()>(managers, |_| Order::SaveFiles).await?;
        mover.enter(Phase::BetweenSteps)?;
    }
    take_steps(&mut mover, &consent, until.as_deref())
        .await
        .context(AGAIN)?;
    match mover.record.moved.contains(&mover.record.own) {
        true => finish(&mut mover).await,
        false => {
            let world = mover.world().await?;
            say!(
                "\n{}\n\n`skep migrate run` moves the other hosts.",
                tell::sides(&mover.record, &world, &Default::default())
            );
            Ok(())
        }
    }
}

/// The plan does not know where an unmigrated service has its data. A drain could start that service on an empty volume.
fn refuse_left_behind(world: &World, hosts: &Ids) -> anyhow::Result<()> {
    let old = &world.old;
    let is_safe = |id: &String| {
        let has_no_data = old
            .services
            .iter()
            .any(|own| own.id == *id && may_overlap(&own.spec));
        has_no_data || world.docker.backup.state.services.contains_key(id)
    };
    let runs_there =
        |task: &&OldTask| task.desired_state == TaskState::Running && hosts.contains(&task.node_id);
    let mut tasks = old
        .tasks
        .iter()
        .filter(runs_there)
        .filter(|task| !is_safe(&task.service_id));
    match tasks.find_map(|task| old.titles.get(&task.service_id)) {
        Some(title) => bail!(
            "the {title} is left behind, and may have data on a host that moves next: remove it, or scale it to 0"
        ),
        None => Ok(()),
    }
}

async fn take_steps(mover: &mut Mover, consent: &Consent, until: Option<&str>) -> anyhow::Result<()> {
    // A service that does not start stops the migration once. The user decides whether to continue without it.
    let mut has_stepped = false;
    loop {
        if let Phase::Switching { hosts, services } = mover.record.phase.clone() {
            mover.switch(hosts, services).await?;
            has_stepped = true;
        }
        if mover.record.moved.contains(&mover.record.own) {
            return Ok(());
        }
        let world = match has_stepped {
            true => mover.watch(TASK_PATIENCE, unsettled).await?,
            false => mover.world().await?,
        };
        if until.is_some_and(|id| mover.record.moved.contains(id)) {
            return Ok(());
        }
        refuse_wrong_side(&world)?;
        refuse_other_nodes(&mover.record, &world.old)?;
        mover.hold_and_record(&world).await?;
        // Retry, because a service update that has just begun makes the check fail only until it ends.
        let world = retry(PATIENCE, async || {
            let world = mover.look().await?;
            mover.reader.check(&world.docker, consent).map(|()| world)
        });
        let world = world.await?;
        let sides = world.sides(&mover.record);
        let step = sides.steps(until).into_iter().next().context("no step is left")?;
        say!("\n{}", tell::step(&sides, &step, None));
        let ids = |groups: Vec<Group>| {
            groups
                .into_iter()
                .flat_map(|group| group.services)
                .collect::<Ids>()
        };
        match step {
            Step::Overlap(groups) => mover.overlap(&world, &ids(groups)).await?,
            Step::Switch { hosts, groups } => {
                refuse_left_behind(&world, &hosts)?;
                mover.begin_switch(&world, hosts, ids(groups))?;
            }
        }
    }
}

/// Why the last step is not finished: a migrated service does not run, or Docker Swarm is still replacing tasks of a drained host.
fn unsettled(world: &World, record: &Record) -> Option<String> {
    let docker = &world.docker.backup.state.services;
    let moved = world.skep.services.keys().filter(|id| !docker.contains_key(*id));
    first_not_running(world, record, &moved.cloned().collect())
        .or_else(|| undo::starting_in_docker(world, record))
}

fn refuse_wrong_side(world: &World) -> anyhow::Result<()> {
    match on_wrong_side(&world.docker.backup.state, &world.skep).as_slice() {
        [] => Ok(()),
        names => Err(ImportError::OnBothSides(names.join(", ")).into()),
    }
}

fn refuse_other_nodes(record: &Record, old: &OldSwarm) -> anyhow::Result<()> {
    let (then, now): (Ids, Ids) = (
        record.hosts.iter().map(|host| host.id.clone()).collect(),
        old.nodes.iter().map(|node| node.id.clone()).collect(),
    );
    match then.symmetric_difference(&now).next() {
        Some(id) => bail!(
            "the node {id} has joined or left Docker Swarm since the move began: its nodes must stay the same"
        ),
        None => Ok(()),
    }
}

/// Waits for the tasks, ends the port forwarding, and shows the result.
async fn finish(mover: &mut Mover) -> anyhow::Result<()> {
    say!("\nWaiting for the last tasks.");
    let missing = |world: &World, record: &Record| {
        first_not_running(world, record, &world.skep.services.keys().cloned().collect())
    };
    // After a timeout, the comparison names the missing tasks without waiting again.
    let timeout = match mover.watch(TASK_PATIENCE, missing).await {
        Ok(_) => verify::START_TIMEOUT,
        Err(error) => {
            say!("{error:#}");
            Duration::ZERO
        }
    };
    mover.end_passing().await.context(AGAIN)?;
    Parcel::beside(&mover.folder).delete()?;
    mover.enter(Phase::Done)?;
    say!("\nAll hosts have moved.");
    progress::show_after(&mover.record.before).await?;
    say!("\n{}", tell::way_back(&mover.folder));
    mover.verify(timeout).await
}

pub async fn undo(folder: PathBuf, reach: Reach, options: super::undo::Options) -> anyhow::Result<()> {
    let _lock = lock()?;
    let reader = Reader::new(Source::newest(options.key_file)).await?;
    open(folder, reader, reach)
        .await?
        .undo(&options.consent, options.discard_changes)
        .await
}
