//! `skep migrate`: migrates a Docker swarm to Skep. This file implements `plan`, and `migrate/rescue.rs` implements `rescue`. For a single host, `migrate/in_place.rs` implements `run`, `migrate/undo.rs` implements `undo`, and `migrate/progress.rs` implements `status`. `migrate/hosts.rs` does the same for several hosts. The crate `skep-migrate` reads and translates the old swarm.

mod back;
mod drain;
mod engine_api;
mod files;
mod holds;
mod hosts;
mod in_place;
mod inventory;
mod measure;
mod parcel;
mod progress;
mod reading;
mod rescue;
mod retry;
mod undo;
mod verify;

use std::path::PathBuf;

use anyhow::ensure;
use skep_client::restore::Addresses;
use skep_host::io::system::hostname;
use skep_host::say;
use skep_model::restore::AddressOptions;

use self::hosts::{Reach, Record};
use self::reading::{Consent, Reader, Source, docker_folder};
use crate::core::translate::node_named;

#[derive(Debug, clap::Subcommand)]
pub enum MigrateCommand {
    /// Show what would be migrated, and what would differ. Changes nothing, and needs no agent
    Plan {
        /// A manager's /var/lib/docker/swarm, or a copy of it [default: that of this host]
        #[arg(value_name = "DIR")]
        folder: Option<PathBuf>,
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        reach: Reach,
    },
    /// Migrate this swarm to Skep, host by host. Run it on a manager. Repeat it after a crash or Ctrl-C
    Run {
        /// Migrate this host next, then stop [default: migrate all hosts]
        host: Option<String>,
        #[command(flatten)]
        reach: Reach,
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        addresses: Addresses,
    },
    /// Show the progress of a migration, and what runs where
    Status {
        /// Read the unlock key of the old swarm from this file, instead of from standard input
        #[arg(long, value_name = "FILE")]
        key_file: Option<PathBuf>,
        #[command(flatten)]
        reach: Reach,
    },
    /// Serve the requests of a `skep migrate` that runs on another host
    #[command(hide = true)]
    Serve,
    /// Go back to Docker Swarm, keeping the changes made since `skep migrate run`
    Undo {
        #[command(flatten)]
        options: undo::Options,
        #[command(flatten)]
        reach: Reach,
    },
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
    /// Before a rescue: protect this host's volumes and images from pruning, and leave its swarm
    Leave {
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
    /// After a rescue: stop protecting this host's volumes and images from pruning
    Release {
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
}

/// # Errors
/// When the old swarm cannot be read, the user does not agree, or a step fails.
pub async fn run(command: MigrateCommand) -> anyhow::Result<()> {
    if !matches!(
        command,
        MigrateCommand::Serve
            | MigrateCommand::Rescue { .. }
            | MigrateCommand::Leave { .. }
            | MigrateCommand::Release { .. }
            | MigrateCommand::Plan { folder: Some(_), .. }
    ) {
        refuse_other_hosts_move().await?;
    }
    match command {
        MigrateCommand::Plan {
            folder,
            source,
            reach,
        } => plan(folder, source, reach).await,
        MigrateCommand::Run {
            host,
            reach,
            source,
            consent,
            addresses,
        } => {
            let (folder, mut reader) = (docker_folder().await, Reader::new(source).await?);
            reader.trust_working_swarm(&folder).await;
            let addresses = AddressOptions::from(addresses);
            if !hosts::are_several(&folder, &mut reader)? {
                ensure!(host.is_none(), "this swarm has only one host: leave its name out");
                return in_place::run(reader, consent, addresses).await;
            }
            ensure!(
                [addresses.listen, addresses.advertise, addresses.data_path]
                    .concat()
                    .is_empty(),
                "the hosts keep the addresses that they have in Docker Swarm: leave the options for addresses out"
            );
            hosts::run(folder, reader, reach, consent, host).await
        }
        MigrateCommand::Status { key_file, reach } => status(key_file, reach).await,
        MigrateCommand::Serve => hosts::serve::run().await,
        MigrateCommand::Undo { options, reach } => {
            let folder = docker_folder().await;
            match Record::path(&folder).exists() {
                true => hosts::undo(folder, reach, options).await,
                false => undo::run(options).await,
            }
        }
        MigrateCommand::Rescue {
            folder,
            node,
            source,
            consent,
            addresses,
        } => rescue::run(folder, node, source, consent, addresses).await,
        MigrateCommand::Leave { yes } => rescue::leave(yes).await,
        MigrateCommand::Release { yes } => rescue::release(yes).await,
    }
}

/// Fails if another host coordinates a migration. Only the host with the migration's record knows what is safe to do.
async fn refuse_other_hosts_move() -> anyhow::Result<()> {
    if !nix::unistd::geteuid().is_root() || Record::path(&docker_folder().await).exists() {
        return Ok(());
    }
    crate::forwarding::under_way()?.map_or(Ok(()), |text| Err(anyhow::anyhow!(text)))
}

async fn plan(folder: Option<PathBuf>, source: Source, reach: Reach) -> anyhow::Result<()> {
    let is_own = folder.is_none();
    let folder = match folder {
        Some(folder) => folder,
        None => docker_folder().await,
    };
    let mut reader = Reader::new(source).await?;
    if is_own {
        reader.trust_working_swarm(&folder).await;
    }
    if is_own && hosts::are_several(&folder, &mut reader)? {
        return hosts::plan(folder, reader, reach).await;
    }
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
            Ok(pause) => {
                inventory::show_anonymous_volumes([("this host", &inventory::read().await?)]);
                say!("{}\n", pause.text());
            }
            Err(error) => say!("The pause cannot be estimated: {error:#}\n"),
        }
    }
    let next = match is_own {
        false => "`skep migrate rescue` makes a Skep swarm from these files.",
        true => {
            "`skep migrate run` moves this host. Its services pause while their containers stop and start."
        }
    };
    say!("Nothing was changed. {next}");
    Ok(())
}

async fn status(key_file: Option<PathBuf>, reach: Reach) -> anyhow::Result<()> {
    let folder = docker_folder().await;
    if Record::path(&folder).exists() {
        return hosts::status(folder, Reader::new(Source::newest(key_file)).await?, reach).await;
    }
    if parcel::Parcel::beside(&folder).exists() {
        say!("{}.", in_place::HALF_BACK);
        return Ok(());
    }
    if reading::is_in_docker_swarm(&folder) && verify::BaselineFile::beside(&folder).exists() {
        say!("{}.", in_place::HALF_MOVED);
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
