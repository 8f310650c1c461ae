//! `skep migrate`: runs the subcommands, and implements `plan` and `status`.
//!
//! - `engine/single_host.rs` and `engine/single_host_undo.rs` implement `run` and `undo` for one host.
//! - `engine/multi_host.rs` implements the commands for several hosts.
//! - `engine/disaster_recovery.rs` implements `leave`, `rescue` and `release`.

mod agent_api;
mod consent;
mod disaster_recovery;
mod docker_daemon;
mod docker_services;
mod downtime_probe;
mod drain;
mod empty_volumes;
mod encrypted_state;
mod engine_api;
mod host_firewall;
mod inventory;
mod multi_host;
mod prune_holds;
mod retry;
mod single_host;
mod single_host_undo;
mod status;
mod status_report;
mod swarm_dir_backup;
mod swarm_dir_reader;
mod undo_writer;
mod verify;

use std::path::PathBuf;

use anyhow::ensure;
use skep_client::output::Format;
use skep_host::io::system::hostname;
use skep_host::say;
use skep_migrate_common::command::{MigrateCommand, SourceOptions, SshOptions};
use skep_model::recovery_requests::AddressOptions;

use self::docker_daemon::{docker_swarm_dir, ensure_supported_engine, is_in_docker_swarm, saved_swarm_dir};
use self::multi_host::MigrationRecord;
use self::status::{State, Status};
use self::status_report::Report;
use self::swarm_dir_reader::SwarmReader;
use crate::core::plan_output;
use crate::core::translate::{has_migrated_objects, node_named};

/// # Errors
/// Fails if the old swarm cannot be read, the user declines, or a step fails.
pub async fn run(command: MigrateCommand) -> anyhow::Result<()> {
    if !matches!(
        command,
        MigrateCommand::Serve
            | MigrateCommand::Rescue { .. }
            | MigrateCommand::Leave { .. }
            | MigrateCommand::Release { .. }
            | MigrateCommand::Plan { dir: Some(_), .. }
    ) {
        ensure_no_foreign_migration().await?;
    }
    match command {
        MigrateCommand::Plan { dir, source, ssh } => plan(dir, source, ssh).await,
        MigrateCommand::Run {
            host,
            ssh,
            source,
            consent,
            addresses,
        } => {
            let swarm_dir = docker_swarm_dir().await;
            let mut reader = SwarmReader::new(source).await?;
            reader.detect_leader(&swarm_dir).await;
            let addresses = AddressOptions::from(addresses);
            if !multi_host::is_multi_host(&swarm_dir, &mut reader)? {
                ensure!(host.is_none(), "this swarm has only one host: leave its name out");
                return single_host::run(reader, consent, addresses).await;
            }
            ensure!(
                [addresses.listen, addresses.advertise, addresses.data_path]
                    .concat()
                    .is_empty(),
                "the hosts keep the addresses that they have in Docker Swarm: leave the options for addresses out"
            );
            multi_host::run(swarm_dir, reader, ssh, consent, host).await
        }
        MigrateCommand::Status {
            key_file,
            ssh,
            output,
        } => status(key_file, ssh, output.format).await,
        MigrateCommand::Serve => multi_host::request_handler::run().await,
        MigrateCommand::Undo { options, ssh } => {
            let swarm_dir = docker_swarm_dir().await;
            match MigrationRecord::path(&swarm_dir).exists() {
                true => multi_host::undo(swarm_dir, ssh, options).await,
                false => single_host_undo::run(options).await,
            }
        }
        MigrateCommand::Rescue {
            dir,
            node,
            source,
            consent,
            addresses,
        } => disaster_recovery::rescue(dir, node, source, consent, addresses).await,
        MigrateCommand::Leave { yes } => disaster_recovery::leave(yes).await,
        MigrateCommand::Release { yes } => disaster_recovery::release(yes).await,
    }
}

/// Fails if another host coordinates a migration. Only the host with the migration's record knows what is
/// safe to do.
async fn ensure_no_foreign_migration() -> anyhow::Result<()> {
    if !nix::unistd::geteuid().is_root() || MigrationRecord::path(&docker_swarm_dir().await).exists() {
        return Ok(());
    }
    skep_migrate_common::port_forwarding::migration_notice()?
        .map_or(Ok(()), |text| Err(anyhow::anyhow!(text)))
}

async fn plan(swarm_dir: Option<PathBuf>, source: SourceOptions, ssh: SshOptions) -> anyhow::Result<()> {
    let is_local = swarm_dir.is_none();
    let swarm_dir = match swarm_dir {
        Some(swarm_dir) => swarm_dir,
        None => docker_swarm_dir().await,
    };
    let mut reader = SwarmReader::new(source).await?;
    if is_local {
        reader.detect_leader(&swarm_dir).await;
    }
    if is_local && multi_host::is_multi_host(&swarm_dir, &mut reader)? {
        return multi_host::plan(swarm_dir, reader, ssh).await;
    }
    let old = single_host::read_undrained(&mut reader, &swarm_dir)?;
    if is_local {
        match inventory::read().await {
            Ok(inventory) => reader.set_local_inventory(&old, inventory),
            Err(error) => say!("The images and bind mounts of the tasks cannot be checked: {error:#}\n"),
        }
    }
    let name = if is_local {
        old.read_from.to_string()
    } else {
        hostname()?
    };
    let translated = reader.translate(&old, node_named(&old, &name))?;
    say!("{}\n", plan_output::render(&old, &translated));
    if is_local && old.nodes.len() == 1 {
        match downtime_probe::estimate_in_place(&translated.backup.state).await {
            Ok(pause) => {
                ensure_supported_engine().await?;
                inventory::show_anonymous_volumes([("this host", &inventory::read().await?)]);
                say!("{}\n", pause.summary());
            }
            Err(error) => say!("The pause cannot be estimated: {error:#}\n"),
        }
    }
    let next = match is_local {
        false => "`skep migrate rescue` creates a Skep swarm from these files.",
        true => {
            "`skep migrate run` moves this host. Its services pause while their containers stop and start."
        }
    };
    say!("Nothing was changed. {next}");
    Ok(())
}

async fn status(key_file: Option<PathBuf>, ssh: SshOptions, format: Format) -> anyhow::Result<()> {
    let swarm_dir = docker_swarm_dir().await;
    if MigrationRecord::path(&swarm_dir).exists() {
        let reader = SwarmReader::new(SourceOptions::newest(key_file)).await?;
        return multi_host::status(swarm_dir, reader, ssh, format).await;
    }
    let print = |state, message: &str| Status::begin(state, format!("{message}."), format).finish();
    if encrypted_state::SealedState::beside(&swarm_dir).exists() {
        return print(State::UndoIncomplete, single_host::UNDO_INCOMPLETE);
    }
    if is_in_docker_swarm(&swarm_dir) && verify::BaselineFile::beside(&swarm_dir).exists() {
        return print(State::StepIncomplete, single_host::MIGRATION_INCOMPLETE);
    }
    if is_in_docker_swarm(&swarm_dir) {
        let message = "This host is in a Docker swarm. `skep migrate plan` shows how to move it";
        return print(State::NotStarted, message);
    }
    if single_host::is_migration_incomplete(&swarm_dir).await {
        return print(State::StepIncomplete, single_host::MIGRATION_INCOMPLETE);
    }
    // A rescue leaves no saved directory, and the user may have deleted it.
    if !saved_swarm_dir(&swarm_dir).exists() && !has_migrated_objects(&agent_api::skep_state().await?.state) {
        return print(
            State::NotStarted,
            "This host is in a Skep swarm that has no migrated services",
        );
    }
    let mut status = Status::begin(State::Done, String::new(), format);
    status.report = Some(Report::read().await?);
    status.finish()?;
    if format == Format::Table {
        single_host::print_undo_hint(&swarm_dir);
    }
    Ok(())
}
