//! Defines the options of `skep restore` and `skep swarm reconnect`. Reads the backup's key, and prints the
//! next steps. The agent does the work in `agent/node/src/daemon/swarm_restore.rs` and
//! `agent/node/src/daemon/swarm_reconnect.rs`.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use skep_client::prompt::prompt_hidden;
use skep_client::restore::{AddressArgs, send};
use skep_client::{decode, post_long_running};
use skep_common::text_file;
use skep_host::say;
use skep_model::feature_level;
use skep_model::recovery_requests::ReconnectRequest;
use skep_orchestrator::backup_file::{self, Backup, BackupKey};
use skep_orchestrator::state::node_name;

use super::backup::summary;

#[derive(Debug, clap::Args)]
pub struct Options {
    /// A file that `skep backup` wrote
    file: PathBuf,
    /// Read the backup key from this file, instead of from standard input
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Change nothing: only check that the file is intact and that the key opens it. Needs no agent
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    addresses: AddressArgs,
}

/// # Errors
/// Fails if the file or the key is invalid, or if the agent rejects the request. Nothing is restored in that
/// case.
pub async fn run(options: Options) -> anyhow::Result<()> {
    let name = options.file.display().to_string();
    let file = std::fs::read(&options.file).with_context(|| format!("read {name}"))?;
    backup_file::check(&file).with_context(|| name.clone())?;
    let key = read_key(options.key_file.as_deref())?;
    let backup = Backup::open(&file, &key, feature_level::LATEST).with_context(|| name.clone())?;
    if options.check {
        say!("{name} is intact, and the key decrypts it: {}", summary(&backup));
        return Ok(());
    }
    let address = send(file, &key, options.addresses.into()).await?;
    say!("Restored {}", summary(&backup));
    say!("{}", next_steps(&backup, &address));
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

/// Reads the backup key from `path`, or else from standard input. The key is not a command-line option,
/// because other users can read a command line.
fn read_key(path: Option<&Path>) -> anyhow::Result<BackupKey> {
    if let Some(path) = path {
        let text = text_file::read(path).with_context(|| format!("read {}", path.display()))?;
        return BackupKey::parse(&text).with_context(|| path.display().to_string());
    }
    let line = prompt_hidden("Enter the backup key (SKEPKEY-1-...):")?;
    ensure!(
        !line.is_empty(),
        "the backup key is needed: enter it, or use --key-file"
    );
    Ok(BackupKey::parse(&line)?)
}

fn next_steps(backup: &Backup, address: &str) -> String {
    let mut lines = vec![format!(
        "This host is the only manager now, at {address}. `skep status` shows how the services come up."
    )];
    let others = backup.state.nodes.values();
    let others = others.filter(|node| node.id != backup.node_id && !node.has_left);
    let names: Vec<&str> = others.map(|node| node_name(node)).collect();
    if !names.is_empty() {
        lines.push(format!(
            "\nThe other nodes ({}) are workers now. If `docker node ls` shows one as Down, run this on that node:\n\n    \
             skep swarm reconnect {address}\n\nRemove the nodes that are lost with `docker node rm`, and add managers with \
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_read_as_people_save_it() {
        let key = format!("SKEPKEY-1-{}", "A".repeat(43));
        for file in skep_saved_files::saved_files(&format!("{key}\n"), None).unwrap() {
            assert_eq!(read_key(Some(&file)).unwrap().text(), key, "{file:?}");
        }
    }
}
