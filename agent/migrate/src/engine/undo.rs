//! `skep migrate undo` on one host: returns to the Docker swarm that `skep migrate run` has preserved, and applies to it the changes made in Skep since.
//!
//! The command can be repeated after a crash. Skep's state is on disk (`parcel.rs`) before the host leaves Skep's swarm, and stays there until Docker has applied all of it.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::Value;
use skep_client::post_slowly;
use skep_client::prompt::confirm;
use skep_docker::engine::Engine;
use skep_docker::socket::switch;
use skep_host::docker_socket::of_engine;
use skep_host::say;
use skep_orchestrator::backup::Backup;

use super::in_place::{
    HALF_BACK, agent_info, is_member, rename, resume_docker_swarm, saved, start_docker,
    start_plain_containers, stop_docker,
};
use super::parcel::Parcel;
use super::reading::{Consent, Reader, Source, docker_folder, is_in_docker_swarm};
use super::verify::BaselineFile;
use super::{back, drain, holds};
use crate::core::back::{Difference, Scope, Step, compare};
use crate::core::old::OldSwarm;

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Discard the changes made in Skep since the migration
    #[arg(long)]
    pub discard_changes: bool,
    /// Read the unlock key of the old swarm from this file, instead of from standard input
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    #[command(flatten)]
    pub consent: Consent,
}

/// The changes made in Skep that `undo` writes into the Docker swarm.
struct Changes {
    skep: Backup,
    /// The Docker swarm before the first change.
    docker: OldSwarm,
    difference: Difference,
}

pub async fn run(options: Options) -> anyhow::Result<()> {
    let folder = docker_folder().await;
    let (saved, parcel) = (saved(&folder), Parcel::beside(&folder));
    let is_away = saved.exists();
    ensure!(
        is_away || is_in_docker_swarm(&folder),
        "there is no way back: {} does not exist",
        saved.display()
    );
    ensure!(
        !(is_away && is_in_docker_swarm(&folder)),
        "this host is in another Docker swarm now: leave that swarm first"
    );
    let mut reader = Reader::new(Source::newest(options.key_file.clone())).await?;
    let baseline = BaselineFile::beside(&folder);
    start_docker().await?;
    if !is_away && !parcel.exists() {
        start_plain_containers().await?;
        say!("This host is in its Docker swarm already.");
        parcel.delete()?;
        if baseline.exists() {
            resume_docker_swarm(&mut reader, &folder).await?;
        }
        return Ok(());
    }
    let is_in_skep = is_away && is_alone_in_skep(&agent_info().await?)?;
    let running = match is_in_skep {
        true => Some(back::skep_state().await?),
        false => None,
    };
    // An interrupted `undo` may have drained the node. The saved state then predates that drain.
    let is_current = running
        .as_ref()
        .is_some_and(|skep| !(drain::is_drained(skep) && parcel.exists()));
    let skep = match (options.discard_changes, is_current) {
        (true, _) => None,
        (false, true) => Some(back::skep_state().await?),
        (false, false) => parcel.load()?,
    };
    // A multi-host undo was interrupted at its very end. Its saved state lacks the services that were never migrated.
    if !is_away && skep.as_ref().is_some_and(|skep| skep.state.nodes.len() > 1) {
        say!("All hosts are in their Docker swarm already.");
        return parcel.delete();
    }
    let source = if is_away { &saved } else { &folder };
    let mut changes = skep
        .map(|skep| Changes::find(&mut reader, skep, source))
        .transpose()?;
    agree(changes.as_ref(), &options, is_away)?;
    match &mut changes {
        Some(changes) if is_current => {
            changes.refresh(&options.consent).await?;
            parcel.store(&changes.skep)?;
        }
        Some(_) => {}
        None => parcel.delete()?,
    }
    let finished = go_back(&mut reader, &folder, running.as_ref(), changes.as_ref());
    finished.await.context(HALF_BACK)?;
    parcel.delete()?;
    resume_docker_swarm(&mut reader, &folder).await?;
    say!("This host is in its Docker swarm again.");
    Ok(())
}

/// `running` is Skep's swarm, if this host is still in it.
async fn go_back(
    reader: &mut Reader,
    folder: &Path,
    running: Option<&Backup>,
    changes: Option<&Changes>,
) -> anyhow::Result<()> {
    if saved(folder).exists() {
        // Docker may return to earlier images, and this host may have left Skep's swarm without `undo`.
        let old = reader.read_quietly(&saved(folder))?;
        let images = old
            .services
            .iter()
            .map(|service| service.spec.task.container.image.clone());
        holds::place(&images.collect()).await?;
        let baseline = BaselineFile::beside(folder);
        baseline.create()?;
        if let Some(skep) = running {
            baseline.hold_and_record(skep).await?;
            drain::skep(skep).await?;
        }
        give_folder_back(folder, running.is_some()).await?;
    }
    let written = match changes {
        Some(changes) => changes.write(reader, folder).await,
        None => Ok(()),
    };
    start_plain_containers().await.and(written)
}

/// Returns false if the host is not in a Skep swarm. Fails if that swarm is locked or has other nodes.
fn is_alone_in_skep(info: &Value) -> anyhow::Result<bool> {
    ensure!(
        !is_member(info) || info["Swarm"]["Nodes"] == 1,
        "run this command on the host where the move began. If that is this host, Skep's swarm is locked or has got other nodes: \
         unlock the swarm, or remove those nodes. `docker swarm leave --force` gives it up on this host, with all \
         changes since the move"
    );
    Ok(is_member(info))
}

fn agree(changes: Option<&Changes>, options: &Options, is_away: bool) -> anyhow::Result<()> {
    match changes {
        Some(changes) => {
            say!("{}\n", changes.difference.text());
            changes.difference.notes.check(&options.consent.accept_loss)?;
        }
        None if is_away => say!("The swarm returns to how it was before the move. Volumes stay as they are."),
        None => say!("What Docker has not taken yet is given up."),
    }
    let question = match is_away {
        true => "Docker restarts. All containers of this host stop, and start again. Go on?",
        false => "Go on?",
    };
    confirm(options.consent.yes, question)
}

impl Changes {
    fn find(reader: &mut Reader, skep: Backup, folder: &Path) -> anyhow::Result<Changes> {
        let docker = reader.read(folder)?;
        Ok(Changes {
            difference: difference(&skep, &docker, true)?,
            skep,
            docker,
        })
    }

    /// Reads Skep's state again, because somebody may have deployed while the prompt was waiting.
    async fn refresh(&mut self, consent: &Consent) -> anyhow::Result<()> {
        self.skep = back::skep_state().await?;
        self.difference = difference(&self.skep, &self.docker, true)?;
        Ok(self.difference.notes.check(&consent.accept_loss)?)
    }

    /// `run` has left the node drained, so no old version of a service starts on the data of a new version. The step for the node ends
    /// the drain.
    async fn write(&self, reader: &mut Reader, folder: &Path) -> anyhow::Result<()> {
        let socket = of_engine(None);
        drain::unlock(&self.docker).await?;
        let compare = || difference(&self.skep, &reader.read(folder)?, true);
        back::write_patiently(&socket, compare).await?;
        let left = difference(&self.skep, &reader.read(folder)?, false)?.steps;
        if left.is_empty() {
            say!("compared again: Docker has taken all changes");
        } else {
            let left: Vec<String> = left.iter().map(Step::to_string).collect();
            say!(
                "These steps did not give exactly what Skep had. Look at the result: {}",
                left.join(", ")
            );
        }
        Ok(())
    }
}

fn difference(skep: &Backup, docker: &OldSwarm, after_restart: bool) -> anyhow::Result<Difference> {
    let scope = Scope {
        after_restart,
        ..Scope::everything(&skep.state)
    };
    Ok(compare(&skep.state, docker, &scope)?)
}

/// Starts Docker with its old swarm. The caller must start the standalone containers.
pub async fn give_folder_back(folder: &Path, is_in_skep: bool) -> anyhow::Result<()> {
    if is_in_skep {
        say!("leaving Skep's swarm");
        post_slowly("/swarm/leave?force=true", bytes::Bytes::new()).await?;
    }
    switch::release().await?;
    switch::end_live_restore().await?;
    ensure!(
        !Engine::new(of_engine(None)).info().await?.live_restore,
        "Docker does not start in Swarm mode with live-restore: remove that option of dockerd, restart Docker, and repeat this command"
    );
    stop_docker().await?;
    // Docker has created an empty directory, which the rename replaces.
    let renamed = rename(&saved(folder), folder);
    start_docker().await?;
    if renamed.is_err() {
        start_plain_containers().await?;
    }
    renamed
}
