//! Waits until all nodes have applied the swarm's state. The managers know of a change before the nodes'
//! published ports, DNS and firewalls do. The agent's side is
//! `agent/node/src/daemon/applied_index_report.rs`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use super::Node;
use crate::{http, wait};

const APPLY_TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The response of one member. Only the leader has `index` and `applied`.
#[derive(Debug, Deserialize)]
struct Progress {
    node_id: String,
    index: Option<u64>,
    #[serde(default)]
    applied: BTreeMap<String, u64>,
}

impl Node {
    /// Waits until the nodes of this node's cluster have applied every change that was committed before the
    /// call. Does not wait for a node that is not `Ready`, has left the swarm, or has no running agent. Does
    /// nothing in a cluster without agents.
    ///
    /// # Errors
    /// No manager leads, or a node is still behind after a minute.
    pub fn wait_until_all_applied(&self) -> Result<()> {
        if self.settings.agent.is_none() {
            return Ok(());
        }
        let mut wanted = None;
        let applied = wait::until("the swarm's state on all nodes", APPLY_TIMEOUT, || {
            let members = self.progress_of_members()?;
            let leader = members.iter().max_by_key(|member| member.index);
            let (index, applied) = leader
                .and_then(|leader| Some((leader.index?, &leader.applied)))
                .with_context(|| format!("no manager leads: {members:?}"))?;
            let wanted = *wanted.get_or_insert(index);
            let is_behind = |member: &Progress| applied.get(&member.node_id).is_some_and(|at| *at < wanted);
            ensure!(
                !members.iter().any(is_behind),
                "a node is behind index {wanted}: {applied:?}"
            );
            Ok(Some(()))
        });
        applied.map(drop)
    }

    /// Queries each running agent of the cluster. Agents that are in no swarm are left out.
    fn progress_of_members(&self) -> Result<Vec<Progress>> {
        let mut members = Vec::new();
        for entry in fs::read_dir(&self.settings.run.directory)? {
            let socket = entry?.path().join("docker.sock");
            if UnixStream::connect(&socket).is_ok() {
                let host = format!("unix://{}", socket.display());
                let response = http::request_at(&host, "GET", "/skep/progress", None, REQUEST_TIMEOUT)?;
                ensure!(response.status == 200, "{host}: {}", response.message()?);
                members.extend(serde_json::from_slice::<Option<Progress>>(&response.body)?);
            }
        }
        Ok(members)
    }
}
