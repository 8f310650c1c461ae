//! `skep migrate`: moves a Docker swarm to Skep. This file implements the subcommands `plan` and `rescue`. `migrate/in_place.rs`
//! implements `run`, `migrate/undo.rs` implements `undo`, and `migrate/progress.rs` implements `status`. The crate `skep-migrate` reads
//! and translates the old swarm.

mod back;
mod engine_api;
mod in_place;
mod measure;
mod parcel;
mod progress;
mod reading;
mod undo;

use std::path::PathBuf;

use anyhow::ensure;
use skep_migrate::core::translate::node_named;

use self::reading::{Consent, Reader, Source, docker_folder};
use super::restore::Addresses;
use crate::io::system::hostname;

#[derive(Debug, clap::Subcommand)]
pub enum MigrateCommand {
    /// Show what would move, and what would differ. Changes nothing, and needs no agent
    Plan {
        /// A manager's /var/lib/docker/swarm, or a copy of it [default: that of this host]
        #[arg(value_name = "DIR")]
        folder: Option<PathBuf>,
        #[command(flatten)]
        source: Source,
    },
    /// Move a swarm of one host to Skep, in place. Its services stop, and start again
    Run {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        addresses: Addresses,
    },
    /// Show how far a move is: which services run, and how the other hosts join
    Status,
    /// Go back to Docker Swarm, with what was changed since `skep migrate run`
    Undo(undo::Options),
    /// Make a Skep swarm on this host from the files of a Docker swarm's manager, secrets included
    Rescue {
        /// A copy of a manager's /var/lib/docker/swarm
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// The old node whose place this host takes, by name or id [default: the node with this host's name, else none]
        #[arg(long = "as", value_name = "NODE")]
        node: Option<String>,
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        addresses: Addresses,
    },
}

/// # Errors
/// When the old swarm cannot be read, the user does not agree, or a step fails.
pub async fn run(command: MigrateCommand) -> anyhow::Result<()> {
    match command {
        MigrateCommand::Plan { folder, source } => plan(folder, source).await,
        MigrateCommand::Run {
            source,
            consent,
            addresses,
        } => in_place::run(source, consent, addresses.into()).await,
        MigrateCommand::Status => status().await,
        MigrateCommand::Undo(options) => undo::run(options).await,
        MigrateCommand::Rescue {
            folder,
            node,
            source,
            consent,
            addresses,
        } => rescue(folder, node, source, consent, addresses).await,
    }
}

async fn plan(folder: Option<PathBuf>, source: Source) -> anyhow::Result<()> {
    let is_own = folder.is_none();
    let folder = match folder {
        Some(folder) => folder,
        None => docker_folder().await,
    };
    let mut reader = Reader::new(source).await?;
    let old = reader.read(&folder)?;
    let name = if is_own {
        old.read_from.clone()
    } else {
        hostname()?
    };
    let translated = reader.translate(&old, node_named(&old, &name))?;
    say!("{}\n", reader.plan(&old, &translated));
    if is_own && old.nodes.len() == 1 {
        match measure::in_place(&translated.backup.state).await {
            Ok(pause) => say!("{}\n", pause.text()),
            Err(error) => say!("The pause cannot be estimated: {error:#}\n"),
        }
    }
    let next = match (is_own, old.nodes.len()) {
        (false, _) => "`skep migrate rescue` makes a Skep swarm from these files.",
        (true, 1) => {
            "`skep migrate run` moves this host. Its services pause while their containers stop and start."
        }
        (true, _) => in_place::SEVERAL_HOSTS,
    };
    say!("Nothing was changed. {next}");
    Ok(())
}

async fn rescue(
    folder: PathBuf,
    node: Option<String>,
    source: Source,
    consent: Consent,
    addresses: Addresses,
) -> anyhow::Result<()> {
    ensure!(
        !reading::is_in_docker_swarm(&docker_folder().await),
        "this host is still in a Docker swarm. Copy that folder to a safe place, run `docker swarm leave --force` and \
         `skep docker-socket take`, and then give the copy to `skep migrate rescue`"
    );
    let mut reader = Reader::new(source).await?;
    let old = reader.read(&folder)?;
    let own = node_named(&old, &node.clone().map_or_else(hostname, Ok)?);
    if let Some(name) = node {
        ensure!(
            own.is_some(),
            "the old swarm has no node {name}: `skep migrate plan DIR` lists them"
        );
    }
    let translated = reader.translate(&old, own)?;
    let question =
        "The services start on this host. If the old swarm still runs somewhere, they then run twice. Go on?";
    reader.agree(&old, &translated, &consent, question)?;
    reading::hand_over(&translated.backup, addresses.into()).await?;
    say!("This host is the only manager now.\n");
    progress::show_after(&progress::Counts::of(&old)).await
}

async fn status() -> anyhow::Result<()> {
    let folder = docker_folder().await;
    if parcel::Parcel::beside(&folder).exists() {
        say!("{}.", in_place::HALF_BACK);
        return Ok(());
    }
    if reading::is_in_docker_swarm(&folder) {
        say!("This host is in a Docker swarm. `skep migrate plan` shows how to move it.");
        return Ok(());
    }
    if in_place::is_half_moved(&folder).await {
        say!("{}.", in_place::HALF_MOVED);
        return Ok(());
    }
    progress::show().await?;
    in_place::say_way_back(&folder);
    Ok(())
}
