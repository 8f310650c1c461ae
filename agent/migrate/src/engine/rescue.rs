//! The commands of a rescue: `skep migrate leave` on every host, `rescue` on one host, and `release` on every host at the end.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::Value;
use skep_client::post_slowly;
use skep_client::prompt::confirm;
use skep_client::restore::Addresses;
use skep_common::disk;
use skep_host::docker_socket::of_engine;
use skep_host::io::system::hostname;
use skep_host::say;

use super::engine_api::Api;
use super::hosts::Record;
use super::in_place::is_member;
use super::parcel::Parcel;
use super::reading::{Consent, Reader, Source, docker_folder, hand_over, is_in_docker_swarm};
use super::{files, holds, inventory, progress};
use crate::core::translate::node_named;
use crate::forwarding;

/// Takes this host out of its swarm: Docker's, or Skep's after an unfinished migration. Can be repeated.
pub async fn leave(yes: bool) -> anyhow::Result<()> {
    ensure!(
        nix::unistd::geteuid().is_root(),
        "only root can do this: use sudo"
    );
    confirm(
        yes,
        "This host leaves its swarm, and its tasks are killed. Go on?",
    )?;
    let folder = docker_folder().await;
    // On a host that has left already, no container shows which images the services need.
    let inventory = inventory::read().await?;
    let images = match inventory.tasks.is_empty() {
        true => inventory.local_images,
        false => BTreeSet::new(),
    };
    holds::place(&images).await?;
    abandon_migration(&folder).await?;
    if is_in_docker_swarm(&folder) {
        files::save(&folder, &folder.with_file_name("swarm.before-leave")).await?;
        Api(&of_engine(None))
            .post("/swarm/leave?force=true", &Value::Null, None)
            .await?;
    } else if is_member(&progress::get("/info").await?) {
        post_slowly("/swarm/leave?force=true", bytes::Bytes::new()).await?;
    }
    say!(
        "This host is in no swarm. Its volumes and images are protected from pruning until `skep migrate release`."
    );
    Ok(())
}

pub async fn run(
    folder: PathBuf,
    node: Option<String>,
    source: Source,
    consent: Consent,
    addresses: Addresses,
) -> anyhow::Result<()> {
    let own_folder = docker_folder().await;
    ensure!(
        !is_in_docker_swarm(&own_folder),
        "this host is still in a Docker swarm. Copy that folder to a safe place, run `skep migrate leave` and \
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
    holds::place(&holds::images_of(&translated.backup.state)).await?;
    hand_over(&translated.backup, addresses.into()).await?;
    abandon_migration(&own_folder).await?;
    say!("This host is the only manager now.\n");
    progress::show_after(&progress::Counts::of(&old)).await?;
    say!(
        "\nWhen all services run, end the protection from pruning with `skep migrate release` on every host."
    );
    Ok(())
}

/// Ends the protection from pruning, and the forwarding of ports that an abandoned migration has left.
pub async fn release(yes: bool) -> anyhow::Result<()> {
    ensure!(
        nix::unistd::geteuid().is_root(),
        "only root can do this: use sudo"
    );
    let record = Record::load(&docker_folder().await)?;
    ensure!(
        record.is_none_or(|record| record.is_done()),
        "a migration is under way: finish it with `skep migrate run` or `skep migrate undo`"
    );
    if forwarding::under_way()?.is_some() {
        confirm(
            yes,
            "This host still forwards ports for a migration. Was that migration abandoned?",
        )?;
        forwarding::clear().await?;
    }
    holds::release().await?;
    say!("This host's volumes and images are no longer protected from pruning.");
    Ok(())
}

/// Removes what an unfinished migration of several hosts has left on this host.
async fn abandon_migration(folder: &Path) -> anyhow::Result<()> {
    forwarding::clear().await?;
    let record = Record::path(folder);
    if record.exists() {
        Parcel::beside(folder).delete()?;
    }
    disk::remove(&record).with_context(|| format!("remove {}", record.display()))
}
