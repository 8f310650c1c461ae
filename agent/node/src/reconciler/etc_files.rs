//! Writes the `/etc/resolv.conf` and `/etc/hosts` of tasks on overlay networks.
//! `agent/network/src/dns/core/resolv_conf.rs` and `core/etc_hosts.rs` build the texts.
//!
//! Older Engines start a container without waiting until Skep listens at 127.0.0.11 inside it. So resolv.conf
//! first points to the node's link-local resolver, and switches to 127.0.0.11 once Skep listens there. That
//! normally happens before the container's process starts.

use std::fs::{self, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use skep_common::blocking::{blocking, in_place};
use skep_common::{FileContext, FileError, if_found};
use skep_docker::core::userns_remap::UsernsRemap;
use skep_docker::engine::{Engine, EngineError};
use skep_host::error_format::chain;
use skep_host::io::dockerd;
use skep_model::{Assignments, TaskAssignment, v4};
use skep_network::Network;
use skep_network::core::constants::RESOLVER;
use skep_network::dns::core::container_table::DOCKER_RESOLVER;
use skep_network::dns::core::resolv_conf::resolv_conf as format_resolv_conf;
use skep_network::dns::io::host_settings;

use crate::core::etc_hosts;

const RESOLV_CONF: &str = "resolv.conf";
const HOSTS: &str = "hosts";
/// In `extra_hosts`, Docker replaces this keyword with an address of the node.
const HOST_GATEWAY: &str = "host-gateway";
const RESOLVER_TIMEOUT: Duration = Duration::from_secs(120);
/// Max number of bytes that the agent reads from a task's resolv.conf, because the container can write to
/// that file.
const MAX_RESOLV_CONF_LEN: u64 = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub enum HostsError {
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
        "host-gateway has no address: this node has no default bridge, and no host-gateway-ip in daemon.json"
    )]
    NoGateway,
}

/// Creates the files in the task's directory. Returns each path with its target in the container.
pub fn create(
    dir: &Path,
    task: &TaskAssignment,
    assignments: &Assignments,
    remap: UsernsRemap,
) -> Result<Vec<(PathBuf, String)>, FileError> {
    fs::create_dir_all(dir).on_file("create", dir)?;
    let dns = task.spec.container.dns.as_ref();
    let mut files = vec![(
        RESOLV_CONF,
        format_resolv_conf(RESOLVER, &host_settings::defaults()?, dns),
    )];
    if etc_hosts::hostname_addresses(task, assignments).is_some() {
        files.push((HOSTS, String::new()));
    }
    // Make the container's root user the owner of the files, so that the container can edit them.
    let (uid, gid) = remap.to_host_ids(0, 0).unzip();
    let write = |(name, text): (&str, String)| {
        let path = dir.join(name);
        fs::write(&path, text).on_file("write", &path)?;
        std::os::unix::fs::chown(&path, uid, gid).on_file("change the owner of", &path)?;
        Ok((path, format!("/etc/{name}")))
    };
    files.into_iter().map(write).collect()
}

/// Fills the task's hosts file, if it has one. The container must exist, because the default host name is its
/// id.
pub async fn fill_hosts(
    engine: &Engine,
    dir: &Path,
    task: &TaskAssignment,
    assignments: &Assignments,
    container_id: &str,
) -> Result<(), HostsError> {
    let Some(addresses) = etc_hosts::hostname_addresses(task, assignments) else {
        return Ok(());
    };
    let mut extra_hosts = task.spec.container.hosts.clone();
    for entry in &mut extra_hosts {
        if let Some(names) = entry.strip_prefix(HOST_GATEWAY) {
            *entry = host_gateway(engine).await? + names;
        }
    }
    let text = etc_hosts::hosts_file(&extra_hosts, &engine.hostname(container_id).await?, &addresses);
    let path = dir.join(HOSTS);
    Ok(tokio::fs::write(&path, text).await.on_file("write", &path)?)
}

async fn host_gateway(engine: &Engine) -> Result<String, HostsError> {
    match in_place(dockerd::settings)?.host_gateway {
        Some(address) => Ok(address),
        None => engine.bridge_gateway().await?.ok_or(HostsError::NoGateway),
    }
}

/// Changes the task's name server to 127.0.0.11 in the background, as soon as Skep listens there.
pub fn use_loopback_when_ready(network: &Network, dir: &Path, task: &TaskAssignment) {
    let Some(address) = task.networks.iter().find_map(|network| v4(&network.addresses)) else {
        return;
    };
    let driver = network.driver();
    let (path, task_id) = (dir.join(RESOLV_CONF), task.id.clone());
    tokio::spawn(async move {
        // If the wait fails, resolv.conf keeps pointing to the link-local resolver. The failure is not
        // logged: either the container has ended, or `skep status` shows the error.
        if let Ok(Ok(())) = tokio::time::timeout(RESOLVER_TIMEOUT, driver.wait_for_resolver(address)).await
            && let Err(error) = blocking(move || if_found(use_loopback(&path)).on_file("update", &path)).await
        {
            tracing::warn!(task = %task_id, error = %chain(&error), "a task keeps the link-local name server");
        }
    });
}

/// Edits the file in place, because it is bind-mounted. Keeps a name server that the container has set
/// itself.
fn use_loopback(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let mut old = String::new();
    (&file).take(MAX_RESOLV_CONF_LEN).read_to_string(&mut old)?;
    let Some(rest) = old.strip_prefix(&format!("nameserver {RESOLVER}\n")) else {
        return Ok(());
    };
    let new = format!("nameserver {DOCKER_RESOLVER}\n{rest}");
    // Pad the new text to the old length, so that the file is valid even before it is truncated.
    let padded = new.clone() + &"\n".repeat(old.len() - new.len());
    file.write_all_at(padded.as_bytes(), 0)?;
    file.set_len(new.len() as u64)
}
