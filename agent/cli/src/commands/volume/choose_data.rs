//! `skep volume choose`: shows the candidates for a volume's data, and chooses one.

use anyhow::{Context, bail};
use skep_client::prompt::confirm;
use skep_host::say;
use skep_model::BackupRef;
use skep_model::shell::quote;
use skep_orchestrator::volume::data_choice::Choice;
use skep_volume::api::requests::DescribeVolume;
use skep_volume::identity::choose_command::{ChooseVolume, VolumeDescription};

use super::backups;
use super::jobs::request;

#[derive(Debug, clap::Args)]
pub struct ChooseOptions {
    /// The volume's name or a database's bind-mounted directory, or its id if that is ambiguous
    pub volume: String,
    /// node:NODE, copy, backup, backup:ID or empty. Without it, the candidates are listed
    candidate: Option<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub async fn run(options: ChooseOptions) -> anyhow::Result<()> {
    let reference = options.volume.trim_end_matches('/').to_string();
    let volume = request(DescribeVolume(reference.clone())).await?;
    if let Some(problem) = &volume.problem {
        say!("Tasks wait: {problem}.");
    }
    let Some(candidate) = options.candidate else {
        say!(
            "The candidates for {}:\n  {}",
            volume.name,
            volume.candidates.join("\n  ")
        );
        say!("A choice gives up the other data, also that of a node that is down.");
        say!(
            "If you know which data is right: skep volume choose {} CANDIDATE",
            quote(&reference)
        );
        return Ok(());
    };
    let choice = match candidate.split_once(':') {
        Some(("node", node)) => Choice::Node(node.to_string()),
        Some(("backup", id)) => find_backup(&volume, Some(id)).await?,
        None if candidate == "backup" => find_backup(&volume, None).await?,
        None if candidate == "copy" => Choice::Copy,
        None if candidate == "empty" => Choice::Empty,
        _ => bail!("{candidate:?} is not a candidate: give node:NODE, copy, backup, backup:ID or empty"),
    };
    let names = volume.group.join(", ");
    let progress = match &choice {
        Choice::Node(node) => {
            say!("Tasks continue with the data that {node} has for {names}.");
            let prefix = format!("{candidate} (");
            if let Some(listed) = volume.candidates.iter().find(|text| text.starts_with(&prefix)) {
                say!("You have chosen {listed}.");
            }
            "docker service ps"
        }
        Choice::Copy => {
            say!("Tasks continue with the standby copy of {names}. Writes since the last sync are lost.");
            "skep volume job ls"
        }
        Choice::Backup(..) => {
            say!("Tasks continue with this backup of {names}. Writes since the backup are lost.");
            "docker service ps"
        }
        Choice::Empty => {
            say!(
                "Tasks start without the data of {names}, and earlier backups are no longer restored automatically."
            );
            "docker service ps"
        }
    };
    say!("No data is deleted: a node keeps what it replaces under a new name.");
    confirm(options.yes, "Continue?")?;
    let VolumeDescription { id, generation, .. } = volume;
    request(ChooseVolume {
        id,
        generation,
        choice,
    })
    .await?;
    say!("The choice is stored. '{progress}' shows the progress.");
    Ok(())
}

/// Finds the backup with this id. Without an id, uses the backup that the swarm has recorded for the volume,
/// or else the volume's newest backup in the repository.
async fn find_backup(volume: &VolumeDescription, id: Option<&str>) -> anyhow::Result<Choice> {
    let all = backups::fetch_all(Some(&volume.name)).await?;
    let found = match id.or(volume.backup.as_ref().map(|backup| backup.id.as_str())) {
        Some(id) => backups::find_by_id(&all, id)?,
        None => backups::for_volume(&all, &volume.id, &volume.swarm).pop(),
    };
    let backup =
        found.with_context(|| format!("{} has no such backup: see 'skep volume backup ls'", volume.name))?;
    backups::show(backup, &volume.swarm);
    let reference = BackupRef {
        id: backup.id.clone(),
        at: backup.at,
        ..BackupRef::default()
    };
    Ok(Choice::Backup(reference, backup.volumes.clone()))
}
