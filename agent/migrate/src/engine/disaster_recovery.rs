//! Recovers a Docker swarm that no longer works, for example after it has lost its quorum. The user runs
//! `skep migrate leave` on every host. `skep migrate rescue` then creates a Skep swarm from a copy of one
//! manager's files. Finally, `skep migrate release` ends the protection from pruning on every host.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::Value;
use skep_client::prompt::confirm;
use skep_client::restore::AddressArgs;
use skep_common::disk;
use skep_host::io::system::hostname;
use skep_host::say;
use skep_migrate_common::command::{ConsentOptions, SourceOptions};
use skep_migrate_common::port_forwarding;

use super::agent_api::{self, is_member, leave_skep, start_in_skep};
use super::consent::check_consent;
use super::docker_daemon::{docker_swarm_dir, ensure_supported_engine, is_in_docker_swarm};
use super::encrypted_state::SealedState;
use super::engine_api::EngineApi;
use super::multi_host::MigrationRecord;
use super::status_report::{self, Counts};
use super::swarm_dir_reader::SwarmReader;
use super::{empty_volumes, inventory, prune_holds, swarm_dir_backup};
use crate::core::plan_output;
use crate::core::translate::node_named;

/// Takes this host out of its swarm: Docker's, or Skep's after an unfinished migration. Can be repeated.
pub async fn leave(yes: bool) -> anyhow::Result<()> {
    ensure_root()?;
    confirm(
        yes,
        "This host leaves its swarm, and its tasks are killed. Continue?",
    )?;
    let swarm_dir = docker_swarm_dir().await;
    // If this host has already left its swarm, no container shows which images the services need. Protect all
    // images that were not pulled from a registry in that case.
    let inventory = inventory::read().await?;
    let images = match inventory.tasks.is_empty() {
        true => inventory.local_images,
        false => BTreeSet::new(),
    };
    prune_holds::acquire(&images).await?;
    abandon_migration(&swarm_dir).await?;
    if is_in_docker_swarm(&swarm_dir) {
        swarm_dir_backup::save(&swarm_dir, &swarm_dir.with_file_name("swarm.before-leave")).await?;
        EngineApi::local()
            .post("/swarm/leave?force=true", &Value::Null, None)
            .await?;
    } else if is_member(&agent_api::get("/info").await?) {
        leave_skep().await?;
    }
    empty_volumes::record().await?;
    say!(
        "This host is in no swarm. Its volumes and images are protected from pruning until `skep migrate release`."
    );
    Ok(())
}

/// Creates a Skep swarm on this host from the manager's files in `swarm_dir`.
pub async fn rescue(
    swarm_dir: PathBuf,
    node: Option<String>,
    source: SourceOptions,
    consent: ConsentOptions,
    addresses: AddressArgs,
) -> anyhow::Result<()> {
    let local_swarm_dir = docker_swarm_dir().await;
    ensure!(
        !is_in_docker_swarm(&local_swarm_dir),
        "this host is still in a Docker swarm. Copy that directory to a safe place, run `skep migrate leave` and \
         `skep docker-socket on`, and then give the copy to `skep migrate rescue`"
    );
    ensure_supported_engine().await?;
    let mut reader = SwarmReader::new(source).await?;
    let old = reader.read(&swarm_dir)?;
    let local_node = node_named(&old, &node.clone().map_or_else(hostname, Ok)?);
    if let Some(name) = node {
        ensure!(
            local_node.is_some(),
            "the old swarm has no node {name}: `skep migrate plan DIR` lists them"
        );
    }
    let translated = reader.translate(&old, local_node)?;
    let prompt = "The services start on this host. If the old swarm still runs somewhere, they then run twice. Continue?";
    say!("{}\n", plan_output::render(&old, &translated));
    check_consent(&consent, &translated)?;
    confirm(consent.yes, prompt)?;
    prune_holds::acquire(&prune_holds::service_images(&translated.backup.state)).await?;
    start_in_skep(&translated.backup, addresses.into()).await?;
    abandon_migration(&local_swarm_dir).await?;
    say!("This host is the only manager now.\n");
    status_report::show_after(&Counts::from_swarm(&old)).await?;
    say!(
        "\nWhen all services run, end the protection from pruning with `skep migrate release` on every host."
    );
    Ok(())
}

/// Ends the protection from pruning, and removes any port forwarding that remains from an abandoned
/// migration.
pub async fn release(yes: bool) -> anyhow::Result<()> {
    ensure_root()?;
    let record = MigrationRecord::load(&docker_swarm_dir().await)?;
    ensure!(
        record.is_none_or(|record| record.is_done()),
        "a migration is under way: finish it with `skep migrate run` or `skep migrate undo`"
    );
    if port_forwarding::migration_notice()?.is_some() {
        confirm(
            yes,
            "This host still forwards ports for a migration. Was that migration abandoned?",
        )?;
        port_forwarding::clear().await?;
    }
    prune_holds::release().await?;
    say!("This host's volumes and images are no longer protected from pruning.");
    Ok(())
}

/// Removes what an unfinished migration of several hosts has left on this host.
async fn abandon_migration(swarm_dir: &Path) -> anyhow::Result<()> {
    port_forwarding::clear().await?;
    let record = MigrationRecord::path(swarm_dir);
    if record.exists() {
        SealedState::beside(swarm_dir).delete()?;
    }
    disk::remove(&record).with_context(|| format!("remove {}", record.display()))
}

fn ensure_root() -> anyhow::Result<()> {
    ensure!(
        nix::unistd::geteuid().is_root(),
        "only root can do this: use sudo"
    );
    Ok(())
}
