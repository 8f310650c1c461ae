//! Reads the old swarm from a manager's files, and translates it to Skep's state. Prompts for the unlock key
//! if the swarm has autolock.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use skep_client::prompt::prompt_hidden;
use skep_common::text_file;
use skep_host::say_error;
use skep_manager::{Clock, new_keys};
use skep_migrate_common::allow_rule::AllowRule;
use skep_migrate_common::command::SourceOptions;
use skep_model::id::object_id;
use skep_model::{Node, ServiceId};

use super::docker_daemon::is_in_docker_swarm;
use super::engine_api::EngineApi;
use super::host_firewall::host_rules;
use crate::core::decrypt::KeyError;
use crate::core::firewall::HostRules;
use crate::core::inventory::{HostVolumes, Inventories, Inventory};
use crate::core::swarmkit::OldSwarm;
use crate::core::swarmkit_store::{Store, StoreError, UnconfirmedPolicy};
use crate::core::translate::{TranslateOptions, Translation, translate};
use crate::io::swarm_dir;

/// The user's options, and what was read from the hosts. See [`TranslateOptions`]. A multi-host migration
/// saves them on disk, because a host can lose its firewall rules in a restart.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct TranslationInputs {
    pub allow: Vec<AllowRule>,
    pub no_affinity: BTreeSet<String>,
    /// The result of [`host_rules`] on each host.
    pub firewalls: Vec<HostRules>,
    pub volumes: HostVolumes,
    pub inventories: Inventories,
    pub needing_old_nodes: Option<BTreeSet<ServiceId>>,
}

#[derive(Clone)]
pub struct SwarmReader {
    /// Set while a running swarm is migrated host by host.
    is_following: bool,
    /// Set if the swarm is known to have a leader.
    has_leader: bool,
    source: SourceOptions,
    /// The cached unlock key, so that the user is prompted only once.
    unlock_key: Option<String>,
    /// The firewalls whose rules in `DOCKER-USER` make `--allow` necessary. Initially only this host's.
    firewalls: Vec<HostRules>,
    volumes: HostVolumes,
    inventories: Inventories,
    needing_old_nodes: Option<BTreeSet<ServiceId>>,
}

impl SwarmReader {
    pub async fn new(source: SourceOptions) -> anyhow::Result<SwarmReader> {
        ensure!(
            nix::unistd::geteuid().is_root(),
            "only root can read the old swarm and the firewall: use sudo"
        );
        let read = |path: &PathBuf| text_file::read(path).with_context(|| format!("read {}", path.display()));
        Ok(SwarmReader {
            unlock_key: source.key_file.as_ref().map(read).transpose()?,
            firewalls: vec![host_rules().await?],
            volumes: HostVolumes::new(),
            inventories: Inventories::new(),
            needing_old_nodes: None,
            is_following: false,
            has_leader: false,
            source,
        })
    }

    /// Switches to reading a running swarm whose services are being migrated one by one. Adds the user's
    /// options to `inputs`, and returns the result.
    pub fn follow(&mut self, mut inputs: TranslationInputs) -> TranslationInputs {
        inputs
            .allow
            .retain(|earlier| !self.source.allow.contains(earlier));
        inputs.allow.append(&mut self.source.allow);
        self.source.allow.clone_from(&inputs.allow);
        inputs.no_affinity.extend(self.source.no_affinity.drain(..));
        self.source.no_affinity.extend(inputs.no_affinity.iter().cloned());
        self.inventories.clone_from(&inputs.inventories);
        self.needing_old_nodes.clone_from(&inputs.needing_old_nodes);
        self.firewalls.clone_from(&inputs.firewalls);
        self.volumes.clone_from(&inputs.volumes);
        self.is_following = true;
        inputs
    }

    /// Fails if `--no-affinity` names a service that `old` does not have and that `inputs` does not name. A
    /// resumed migration needs this check, because its translations skip the services that have moved.
    pub fn check_new_names(&self, old: &OldSwarm, inputs: &TranslationInputs) -> anyhow::Result<()> {
        for name in &self.source.no_affinity {
            ensure!(
                inputs.no_affinity.contains(name)
                    || old.services.iter().any(|service| service.spec.name == *name),
                "--no-affinity names the service {name}, which Docker Swarm does not have. If it has moved, give it the \
                 label skep.volume.affinity=false"
            );
        }
        Ok(())
    }

    /// Lets later translations check the tasks of this host, on which `old` was read.
    pub fn set_local_inventory(&mut self, old: &OldSwarm, inventory: Inventory) {
        self.inventories.insert(old.read_from.clone(), inventory);
    }

    /// Records whether this host's Docker swarm has a leader. If so, the swarm's last change will be
    /// committed. The files alone cannot show that.
    pub async fn detect_leader(&mut self, swarm_dir: &Path) {
        self.has_leader = is_in_docker_swarm(swarm_dir) && EngineApi::local().get("/nodes").await.is_ok();
    }

    pub fn read(&mut self, path: &Path) -> anyhow::Result<OldSwarm> {
        say_error!("reading {}", path.display());
        self.read_quietly(path)
    }

    pub fn read_quietly(&mut self, path: &Path) -> anyhow::Result<OldSwarm> {
        let files = swarm_dir::read(path)?;
        let unconfirmed = match self.source.with_unconfirmed {
            _ if self.is_following || self.has_leader => UnconfirmedPolicy::Trust,
            true => UnconfirmedPolicy::Apply,
            false => UnconfirmedPolicy::Skip,
        };
        let mut store = Store::read(&files, self.unlock_key.as_deref(), unconfirmed);
        if let Err(StoreError::Key(KeyError::Locked)) = store {
            let key = prompt_hidden("This swarm locks its managers. Enter its unlock key (SWMKEY-1-...):")?;
            ensure!(
                !key.is_empty(),
                "{}: enter it, or use --key-file",
                KeyError::Locked
            );
            store = Store::read(&files, Some(self.unlock_key.insert(key).as_str()), unconfirmed);
        }
        Ok(OldSwarm::read(
            &store.with_context(|| path.display().to_string())?,
        ))
    }

    /// Translates the old swarm. `local_node` is this host's node in that swarm.
    pub fn translate(&self, old: &OldSwarm, local_node: Option<&Node>) -> anyhow::Result<Translation> {
        let mut allowed = self.source.allow.clone();
        let mut no_affinity = self.source.no_affinity.clone();
        if self.is_following {
            let exists = |name: &String| old.services.iter().any(|service| service.spec.name == *name);
            allowed.retain(|allowed| allowed.service.as_ref().is_none_or(exists));
            no_affinity.retain(exists);
        }
        let options = TranslateOptions {
            keys: new_keys()?,
            node_id: local_node.map_or_else(|| object_id(rand::random()).into(), |node| node.id.clone()),
            allowed,
            no_affinity,
            inventories: self.inventories.clone(),
            needing_old_nodes: self.needing_old_nodes.clone(),
            firewalls: self.firewalls.clone(),
            volumes: self.volumes.clone(),
            now: Clock::default().now(),
        };
        Ok(translate(old, &options)?)
    }
}
