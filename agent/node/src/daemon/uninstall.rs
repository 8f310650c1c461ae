//! `skep uninstall`, which runs when the package is removed. `apt remove` keeps the node in its swarm, and
//! saves the program for a later `apt purge`. A purge takes the node out of its swarm, and removes what Skep
//! created on this host. Only volumes and images stay.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use skep_docker::engine::Engine;
use skep_docker::engine::create::label;
use skep_docker::task_files::TaskFiles;
use skep_host::error_format::chain;
use skep_host::io::system;
use skep_host::options::Options;
use skep_host::{config, docker_socket, say, say_error};
use skep_manager::{Clock, Identity, MemberInfo, state_dir};
use skep_migrate_common::port_forwarding;
use skep_network::port_forwarding::io::file::PortForwardingFile;
use skep_network::{NetworkCleanup, remove_driver_socket, serve_driver};

use super::leave::{remove_containers, wipe};
use super::resume_after_restart::start_params;
use crate::io::assignment_cache::AssignmentCache;
use crate::state::MemberChannels;

/// Directory of the saved program, which `packaging/scripts/postrm` runs. systemd creates `/var/lib/skep` on
/// each host.
const UNINSTALL_DIR: &str = "/var/lib/skep/uninstall";
/// The max time that a purge waits while it notifies the managers.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// Saves the program and its settings for a later purge, if this node is in a swarm or forwards ports. Runs
/// before the package is removed.
///
/// # Errors
/// The files cannot be saved.
pub fn save_for_purge(options: &Options) -> anyhow::Result<()> {
    let is_in_swarm = has_membership(&options.state_dir);
    if !is_in_swarm && !PortForwardingFile::new(&options.state_dir).exists() {
        return Ok(());
    }
    let dir = Path::new(UNINSTALL_DIR);
    fs::create_dir_all(dir).with_context(|| format!("create {UNINSTALL_DIR}"))?;
    link_or_copy(&config::path(), &dir.join("skep.toml"))?;
    link_or_copy(&std::env::current_exe()?, &dir.join("skep"))?;
    if !is_in_swarm {
        say!(
            "This host still forwards published ports for `skep migrate`. A reboot or `apt purge skep` ends that."
        );
        return Ok(());
    }
    say!(
        "This node is still in a swarm. Its containers and their network stay as they are, but they are no longer managed.\n\
         apt install skep  manages them again.\n\
         apt purge skep    takes this node out of the swarm, and removes the swarm's containers and networks here. Volumes and images stay."
    );
    Ok(())
}

/// Whether this node is in a swarm. Locked, damaged and incomplete files also count as a membership.
fn has_membership(state_dir: &Path) -> bool {
    !matches!(state_dir::load(state_dir, None), Ok(None))
}

/// Uses a hard link if possible, which needs no disk space. A missing source results in an empty file.
fn link_or_copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    let copied = match fs::remove_file(to) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => fs::hard_link(from, to).or_else(|_| match fs::copy(from, to) {
            Err(error) if error.kind() == ErrorKind::NotFound => fs::write(to, ""),
            copied => copied.map(drop),
        }),
    };
    copied.with_context(|| format!("copy {} to {}", from.display(), to.display()))
}

/// Takes this node out of its swarm, and removes what Skep created on this host. The agent must be stopped.
/// Prints what cannot be removed, and continues with the rest.
///
/// # Errors
/// Docker cannot remove the swarm's containers. Nothing that a retry needs has been removed in that case.
pub async fn uninstall(options: &Options) -> anyhow::Result<()> {
    let socket = docker_socket::engine_socket(options.docker_socket.as_deref());
    let engine = Engine::new(socket);
    let (has_docker, is_swarm_mode_active) = match engine.info().await {
        Ok(info) => (true, info.swarm_active),
        // A removed Docker leaves the file of its socket behind.
        Err(_) if !system::has_dockerd() => (false, false),
        Err(failure) => bail!(
            "Docker does not respond, so the swarm's containers cannot be removed, and nothing was changed: {}. Start Docker, then run \
             apt purge skep again",
            chain(&failure)
        ),
    };
    // Docker calls the network driver when a network is removed.
    let driver = serve_driver(&options.state_dir, &options.run_dir, &options.plugin_dir).await?;
    notify_managers(&options.state_dir).await;
    if has_docker && has_membership(&options.state_dir) {
        if let Some(label_filter) = container_filter(&options.state_dir, is_swarm_mode_active) {
            if let Err(left) = remove_containers(&engine, &label_filter).await {
                let left = chain(&*left);
                bail!("containers of the swarm are left: {left}. Remove them, then run apt purge skep again");
            }
        } else {
            say_error!(
                "not removed: the swarm's containers. This node's id is lost, so they look like those of Docker's own Swarm mode. \
                 List both with docker ps --all --filter label={}",
                label::TASK_ID
            );
        }
    }
    let files = TaskFiles::new(&options.state_dir, &options.run_dir).clear();
    let mut errors: Vec<String> = files.iter().map(|failure| chain(failure)).collect();
    let leftover = NetworkCleanup {
        driver,
        engine: engine.clone(),
        state_dir: options.state_dir.clone(),
        run_dir: options.socket.parent().unwrap_or(&options.run_dir).to_path_buf(),
        pin_dir: options.pin_dir.clone(),
    };
    errors.extend(leftover.remove().await.iter().map(|failure| chain(failure)));
    errors.extend(
        remove_driver_socket(&options.plugin_dir)
            .err()
            .map(|failure| chain(&failure)),
    );
    let forwarding = port_forwarding::forwarder::remove(&options.state_dir).await;
    errors.extend(forwarding.err().map(|failure| format!("{failure:#}")));
    errors.extend(wipe(&engine, &options.state_dir, true).await);
    for error in errors {
        say_error!("not removed: {error}");
    }
    Ok(())
}

/// Returns the label filter that selects the swarm's containers. Docker's own Swarm mode may be running tasks
/// on this host by now, and only the node id tells Skep's tasks from those. Returns `None` if Swarm mode is
/// active and this node's id is lost.
fn container_filter(state_dir: &Path, is_swarm_mode_active: bool) -> Option<String> {
    let cached = || Some(AssignmentCache::new(state_dir).load_any()?.node_id);
    match Identity::stored_node_id(state_dir).ok().flatten().or_else(cached) {
        Some(node_id) => Some(format!("{}={node_id}", label::NODE_ID)),
        None if is_swarm_mode_active => None,
        None => Some(label::TASK_ID.to_string()),
    }
}

/// Notifies the managers, which then remove this node at once. Prints a hint if none responds.
async fn notify_managers(state_dir: &Path) {
    let result = match state_dir::load(state_dir, None) {
        Ok(None) => return,
        Ok(Some((member_info, identity))) => send_leave(state_dir, member_info, identity).await,
        Err(failure) => Err(failure.into()),
    };
    if let Err(failure) = result {
        let reason = chain(&*failure);
        say_error!(
            "the managers do not know that this node has left ({reason}): run docker node rm --force there. If they have no leader now, see \
             /usr/share/doc/skep/docs/guides/disaster-recovery.md"
        );
    }
}

async fn send_leave(state_dir: &Path, member_info: MemberInfo, identity: Identity) -> anyhow::Result<()> {
    let advertised = member_info.advertise.clone();
    let desired = AssignmentCache::new(state_dir).load(&identity.node_id);
    let stored = start_params(member_info, identity, None, None, desired);
    let mut managers = stored.managers;
    let identity = stored.identity;
    managers.addresses.retain(|address| *address != advertised);
    if managers.addresses.is_empty() {
        return Ok(());
    }
    let channels = MemberChannels::new(identity, managers, Clock::default());
    let response = tokio::time::timeout(NOTIFY_TIMEOUT, channels.client.leave()).await;
    Ok(response.ok().context("no manager responds")??)
}

#[cfg(test)]
mod tests {
    use skep_model::desired_state::DesiredState;

    use super::*;

    #[test]
    fn containers_are_found_without_an_identity() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!has_membership(dir.path()));
        assert_eq!(container_filter(dir.path(), false).unwrap(), label::TASK_ID);
        assert_eq!(container_filter(dir.path(), true), None);
        let desired = DesiredState {
            node_id: "n1".into(),
            ..DesiredState::default()
        };
        AssignmentCache::new(dir.path()).store(&desired).unwrap();
        assert!(has_membership(dir.path()));
        let filter = container_filter(dir.path(), true).unwrap();
        assert_eq!(filter, "com.docker.swarm.node.id=n1");
    }
}
