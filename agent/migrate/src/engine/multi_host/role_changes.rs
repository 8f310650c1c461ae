//! Changes roles in the old Docker swarm without losing its quorum.
//!
//! Docker demotes a manager in two steps: the node leaves Raft, and some seconds later it gets a worker's
//! certificate (swarmkit manager/role_manager.go). If Docker restarts on that node between the steps, the
//! node rejoins Raft, then becomes a worker, and remains a voter that never responds. A demotion therefore
//! counts as finished only when the node has the new certificate. A power cut can still leave such a voter,
//! or interrupt a promotion. This host then forces a new cluster, which is Docker's own remedy.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;
use skep_host::say;
use skep_model::{NodeId, Role, StringEnum};
use tokio::time::Instant;

use super::migrator::{Migrator, SWARM_TIMEOUT};
use super::progress_record::Host;
use super::protocol::{HostRequest, HostStatus, Swarm};
use crate::engine::engine_api::EngineApi;
use crate::engine::retry::retry;

/// Docker's managers begin an election after 10 to 20 s.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Docker's error texts for a swarm without quorum, and for a demotion that would lose it (swarmkit
/// manager/state/raft/raft.go and manager/controlapi/node.go).
const NO_QUORUM_ERRORS: [&str; 2] = ["does not have a leader", "loss of quorum"];

impl Migrator {
    /// Gives the host this role in Docker Swarm. Returns after the host has taken the role and the swarm has
    /// then accepted a write.
    pub async fn set_role(&self, host: &Host, role: Role) -> anyhow::Result<()> {
        let api = EngineApi::local();
        let path = format!("/nodes/{}", host.id);
        let attempt = async || {
            let status: HostStatus = self.connection(&host.id).call(&HostRequest::Status).await?;
            let mut node = api.get(&path).await?;
            node["Spec"]["Role"] = json!(role.as_str());
            // Any update of the node makes Docker continue a demotion immediately. Without an update, Docker
            // waits for up to 5 s.
            let update = format!("{path}/update?version={}", node["Version"]["Index"]);
            api.post(&update, &node["Spec"], None).await?;
            let has_role = match role {
                Role::Manager => status.is_manager && node["ManagerStatus"]["Reachability"] == "reachable",
                Role::Worker => !status.is_manager && !status.has_manager_certificate,
            };
            let is_done = has_role && status.is_active_in(Swarm::Docker);
            ensure!(
                is_done,
                "{} is not a {} of Docker Swarm yet",
                host.name,
                role.as_str()
            );
            Ok(())
        };
        retry_with_quorum(attempt, async || self.force_new_cluster().await).await
    }

    /// Makes this host the only voter of the Docker swarm. Fails if more than one other host may be a voter.
    /// With at most one other voter, every majority includes this host, so this host has every committed
    /// write.
    async fn force_new_cluster(&self) -> anyhow::Result<()> {
        let statuses = self.fetch_statuses().await?;
        let local = self.record.local_host()?;
        let may_vote =
            |(id, status): &(&NodeId, &HostStatus)| **id != local.id && status.has_manager_certificate;
        ensure!(
            statuses.iter().filter(may_vote).count() <= 1,
            "the Docker swarm has no quorum: see `journalctl --unit docker` on its managers"
        );
        // Refuse if the swarm has autolock: Docker would forget the unlock key, and the swarm would stay
        // stopped.
        let old = self.reader.clone().read_quietly(&self.swarm_dir)?;
        ensure!(
            old.cluster.unlock_key.is_empty(),
            "the Docker swarm has no majority, and Docker cannot force a new cluster with autolock: see `skep migrate rescue`"
        );
        say!(
            "  the Docker swarm has lost its majority: forcing a new cluster on {}",
            local.name
        );
        let request = HostRequest::ForceNewCluster {
            address: local.address,
        };
        self.connection(&local.id).call(&request).await
    }
}

/// Repeats `attempt` until it succeeds. Calls `regain` whenever Docker has reported a lost quorum for longer
/// than an election takes.
async fn retry_with_quorum(
    mut attempt: impl AsyncFnMut() -> anyhow::Result<()>,
    mut regain: impl AsyncFnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut since = None;
    retry(2 * SWARM_TIMEOUT, async || {
        let Err(error) = attempt().await else {
            return Ok(());
        };
        let text = format!("{error:#}");
        if !NO_QUORUM_ERRORS.iter().any(|message| text.contains(message)) {
            since = None;
        } else if since.get_or_insert_with(Instant::now).elapsed() >= ELECTION_TIMEOUT {
            regain().await.context(text)?;
            since = None;
        }
        Err(error)
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use anyhow::{anyhow, bail};

    use super::*;

    const NO_LEADER: &str =
        "rpc error: code = Unknown desc = The swarm does not have a leader. It's possible that …";

    /// Docker responds with `error` for `lasts`, or until a new cluster is forced. Returns the time after
    /// which the cluster was forced.
    async fn forced_after(error: &str, lasts: Duration) -> Option<Duration> {
        let start = Instant::now();
        let forced = Cell::new(None);
        let attempt = async || match forced.get().is_some() || start.elapsed() >= lasts {
            true => Ok(()),
            false => Err(anyhow!("{error}")),
        };
        let regain = async || {
            assert_eq!(forced.replace(Some(start.elapsed())), None);
            Ok(())
        };
        retry_with_quorum(attempt, regain).await.unwrap();
        forced.get()
    }

    #[tokio::test(start_paused = true)]
    async fn only_permanent_quorum_loss_forces_new_cluster() {
        assert_eq!(forced_after(NO_LEADER, Duration::from_secs(25)).await, None);
        assert_eq!(
            forced_after("context deadline exceeded", SWARM_TIMEOUT).await,
            None
        );
        let forced = forced_after(NO_LEADER, Duration::MAX).await;
        assert_eq!(
            forced.map(|after| after.as_secs()),
            Some(ELECTION_TIMEOUT.as_secs())
        );
    }

    #[tokio::test(start_paused = true)]
    async fn last_error_is_reported_if_no_cluster_is_forced() {
        let error = retry_with_quorum(async || bail!(NO_LEADER), async || bail!("two other managers")).await;
        assert!(format!("{:#}", error.unwrap_err()).ends_with("two other managers"));
    }
}
