//! Defines the options of `skep restore` and `skep swarm reconnect`. Reads the backup, and prints the
//! next steps. The agent does the work in `agent/node/src/daemon/swarm_restore.rs` and
//! `agent/node/src/daemon/swarm_reconnect.rs`.

mod losses;

use std::path::PathBuf;

use anyhow::Context;
use skep_client::restore::{AddressArgs, send};
use skep_client::{decode, post_long_running};
use skep_host::{say, say_error};
use skep_model::feature_level;
use skep_model::recovery_requests::{Losses, ReconnectRequest};
use skep_orchestrator::backup_file::{self, Backup};
use skep_orchestrator::state::node_name;
use skep_volume::backups::swarm_state;

use super::backup::{NO_VOLUMES, read_key, summary};
use super::volume::backups::since;
use super::volume::repository::{self, ServerOptions};

#[derive(Debug, clap::Args)]
pub struct Options {
    /// A file that `skep backup` wrote, or the backup repository: s3://BUCKET/PREFIX or a directory. The S3 key
    /// is read from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN, or prompted for
    location: PathBuf,
    /// Read the backup key from this file, instead of from standard input
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Change nothing: only check that the backup is intact and that the key opens it. Needs no agent
    #[arg(long)]
    check: bool,
    /// With a repository: the nodes that are lost for good, separated by commas, or all, or none [default: a
    /// prompt]
    #[arg(long, value_name = "NODES")]
    lost: Option<String>,
    /// Use the volumes that an earlier restore has left on this host, instead of the backups
    #[arg(long)]
    keep_volumes: bool,
    #[command(flatten)]
    server: ServerOptions,
    #[command(flatten)]
    addresses: AddressArgs,
}

/// # Errors
/// Fails if the backup or the key is invalid, or if the agent rejects the request. Nothing is restored in that
/// case.
pub async fn run(options: Options) -> anyhow::Result<()> {
    let name = options.location.display().to_string();
    if name.starts_with("s3://") {
        return from_repository(&name, options).await;
    }
    if options.location.is_dir() {
        let location = std::path::absolute(&options.location)?;
        return from_repository(&location.display().to_string(), options).await;
    }
    let file = std::fs::read(&options.location).with_context(|| format!("read {name}"))?;
    backup_file::check(&file).with_context(|| name.clone())?;
    anyhow::ensure!(
        options.lost.is_none(),
        "--lost needs a repository, and {name} is a file"
    );
    let key = read_key(options.key_file.as_deref())?;
    let backup = Backup::open(&file, &key, feature_level::LATEST).with_context(|| name.clone())?;
    if options.check {
        say!(
            "{name} is intact, and the key decrypts it: {}. {NO_VOLUMES}",
            summary(&backup)
        );
        return Ok(());
    }
    let address = send(file, &key, options.addresses.into(), None, options.keep_volumes).await?;
    say!("Restored {}. {NO_VOLUMES}", summary(&backup));
    say!("{}", next_steps(&backup, &address, &Losses::default()));
    Ok(())
}

async fn from_repository(location: &str, options: Options) -> anyhow::Result<()> {
    let config = repository::config(location, &options.server)?;
    let key = read_key(options.key_file.as_deref())?;
    say_error!("reading {}", config.location);
    let skip = |reason: &str| say_error!("warning: skipping {reason}");
    let storage = config.clone().with_key(String::new());
    let (backup, file) = swarm_state::download(&storage, &key, skip).await?;
    say!(
        "The newest backup with this key is {} old: {}.",
        since(backup.created_at),
        summary(&backup)
    );
    if let Some(at) = swarm_state::newer_with_other_key(&storage, &key).await? {
        say!(
            "Warning: a newer backup, which is {} old, has another key. If you have changed this swarm's key, restore with the new one.",
            since(at)
        );
    }
    let mut losses = losses::find_backups(&backup.state, config).await?;
    say!("{}", losses::describe(&backup, &losses));
    if options.check {
        return Ok(());
    }
    losses.nodes = losses::ask(&backup.state, options.lost)?;
    let address = send(
        file,
        &key,
        options.addresses.into(),
        Some(losses.clone()),
        options.keep_volumes,
    )
    .await?;
    say!("Restored the swarm. {}", next_steps(&backup, &address, &losses));
    let steps = Vec::from_iter(losses::standby_steps(&backup, &losses));
    if !steps.is_empty() {
        say!(
            "\nSome tasks wait, because their volumes have a standby copy. Once its node has reconnected, run:\n\n    {}",
            steps.join("\n    ")
        );
    }
    Ok(())
}

/// # Errors
/// Fails if no manager of this node's swarm responds at the address, or if the manager rejects this node.
pub async fn reconnect(manager: String, addresses: AddressArgs) -> anyhow::Result<()> {
    let request = ReconnectRequest {
        manager,
        addresses: addresses.into(),
    };
    let response = post_long_running("/skep/reconnect", serde_json::to_vec(&request)?.into()).await?;
    say!(
        "The manager at {} is reachable and knows this node. `skep status` shows when the swarm works again.",
        decode::<String>(&response)?
    );
    Ok(())
}

fn next_steps(backup: &Backup, address: &str, losses: &Losses) -> String {
    let mut lines = vec![format!(
        "This host is the only manager now, at {address}. `skep status` shows how the services come up."
    )];
    let others = backup.state.nodes.values();
    let others =
        others.filter(|node| node.id != backup.node_id && !node.has_left && !losses.nodes.contains(&node.id));
    let names: Vec<&str> = others.map(|node| node_name(node)).collect();
    if !names.is_empty() {
        lines.push(format!(
            "\nThe other nodes ({}) are workers now. If `docker node ls` shows one as Down, run this on that node:\n\n    \
             skep swarm reconnect {address}\n\nIf one of them is lost, remove it with `docker node rm`. Add managers with \
             `docker node promote`.",
            names.join(", ")
        ));
    }
    let cluster = backup.state.cluster.as_ref();
    if cluster.is_some_and(|cluster| !cluster.unlock_key.is_empty()) {
        lines.push(
            "\nThis swarm locks its managers, and its unlock key is the one from the time of the backup. Run \
             `docker swarm unlock-key` now, and keep that key: this host needs it after its next restart."
                .to_string(),
        );
    }
    lines.join("\n")
}
