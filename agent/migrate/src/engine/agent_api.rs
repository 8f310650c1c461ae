//! Sends requests to this host's Skep agent: reads the swarm's state, starts a swarm, or leaves one.

use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use skep_client::{post_long_running, restore};
use skep_host::io::systemd::systemctl;
use skep_host::say;
use skep_model::api::backup::OwnKeyRequest;
use skep_model::feature_level;
use skep_model::recovery_requests::AddressOptions;
use skep_orchestrator::backup_file::{Backup, BackupKey};
use tokio::time::{Instant, sleep};

/// How long the agent may take to respond after its start.
const AGENT_START_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn get(path: &str) -> anyhow::Result<Value> {
    skep_client::get(path).await
}

/// Starts the agent if necessary, and returns what `docker info` shows.
pub async fn agent_info() -> anyhow::Result<Value> {
    systemctl(&["start", "skep.service"]).await?;
    let end = Instant::now() + AGENT_START_TIMEOUT;
    loop {
        match get("/info").await {
            Err(_) if Instant::now() < end => sleep(Duration::from_millis(200)).await,
            result => return result,
        }
    }
}

/// Whether the host is in a swarm. `info` is the response of `/info`.
pub fn is_member(info: &Value) -> bool {
    info["Swarm"]["LocalNodeState"] != "inactive"
}

/// Returns the state of this manager's swarm, with all secrets. Changes nothing, and writes nothing to disk.
///
/// # Errors
/// This host is not a Skep manager, or the swarm has no leader.
pub async fn skep_state() -> anyhow::Result<Backup> {
    let key = BackupKey::new(rand::random());
    let request = serde_json::to_vec(&OwnKeyRequest { key: key.text() })?;
    let sealed = post_long_running("/skep/backup/client-key", request.into()).await?;
    Ok(Backup::open(&sealed, &key, feature_level::LATEST)?)
}

/// Makes the agent start the swarm from `backup`. The backup and its key exist only in memory.
pub async fn start_in_skep(backup: &Backup, addresses: AddressOptions) -> anyhow::Result<()> {
    say!("starting the swarm in Skep");
    let key = BackupKey::new(rand::random());
    restore::send(backup.seal(&key, rand::random())?, &key, addresses, None, false).await?;
    let cluster = backup.state.cluster.as_ref();
    if cluster.is_some_and(|cluster| !cluster.unlock_key.is_empty()) {
        say!(
            "This swarm still locks its managers. Check that you have the key that `docker swarm unlock-key` shows."
        );
    }
    Ok(())
}

pub async fn leave_skep() -> anyhow::Result<()> {
    post_long_running("/swarm/leave?force=true", Bytes::new()).await?;
    Ok(())
}
