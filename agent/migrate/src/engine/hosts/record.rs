//! Stores the progress of a move of several hosts in a file on the manager that runs the command. The file has no secrets.
//! The file stays after the move for `skep migrate undo`. `parcel.rs` stores the services that are in neither swarm.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use skep_common::disk;
use skep_model::{NodeSpec, Role};

use crate::core::baseline::Baseline;
use crate::core::served::Places;
use crate::engine::progress::Counts;
use crate::engine::reading::Choices;

pub type Ids = BTreeSet<String>;

#[derive(Serialize, Deserialize)]
pub struct Record {
    pub hosts: Vec<Host>,
    /// The node id of this host.
    pub own: String,
    /// The command that reaches another host.
    pub ssh: String,
    pub choices: Choices,
    /// The old swarm when the move began.
    pub before: Counts,
    /// The tasks that must run at the end. Empty once they do.
    pub baseline: Baseline,
    /// Where the services have run in Docker Swarm during the move.
    pub places: Places,
    /// The nodes whose steps are done.
    pub moved: Ids,
    pub phase: Phase,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Host {
    /// The node's id in both swarms.
    pub id: String,
    pub name: String,
    pub address: IpAddr,
    /// The role and the availability before the move, which changes both in the old swarm.
    pub spec: NodeSpec,
}

impl Host {
    pub fn is_manager(&self) -> bool {
        self.spec.role() == Role::Manager
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The next step follows from what the two swarms show.
    BetweenSteps,
    /// These nodes and services (ids) are changing sides. The parcel has the services.
    Switching {
        hosts: Ids,
        services: Ids,
    },
    Done,
    /// The parcel has Skep's state. `only` has the names of the services that go back, if the move was not finished.
    Undoing {
        only: Option<BTreeSet<String>>,
    },
}

impl Record {
    /// `folder` is Docker's folder `swarm`.
    pub fn path(folder: &Path) -> PathBuf {
        folder.with_file_name("swarm.move.json")
    }

    pub fn load(folder: &Path) -> anyhow::Result<Option<Record>> {
        let path = Record::path(folder);
        let what = || format!("read {}", path.display());
        match disk::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => serde_json::from_slice(&read.with_context(what)?).with_context(what),
        }
    }

    /// The record is on the disk when this returns.
    pub fn store(&self, folder: &Path) -> anyhow::Result<()> {
        let path = Record::path(folder);
        disk::replace(&path, &serde_json::to_vec_pretty(self)?)
            .with_context(|| format!("write {}", path.display()))
    }

    pub fn is_done(&self) -> bool {
        self.phase == Phase::Done
    }

    pub fn own_host(&self) -> anyhow::Result<&Host> {
        let own = self.hosts.iter().find(|host| host.id == self.own);
        own.context("this host is no node of its swarm")
    }

    pub fn hosts_of<'a>(&'a self, ids: &'a Ids) -> impl Iterator<Item = &'a Host> {
        self.hosts.iter().filter(|host| ids.contains(&host.id))
    }

    /// The nodes that are changing sides.
    pub fn switching(&self) -> Ids {
        match &self.phase {
            Phase::Switching { hosts, .. } => hosts.clone(),
            _ => Ids::new(),
        }
    }
}
