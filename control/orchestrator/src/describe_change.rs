//! Describes a change in a few words, such as "create service web". When a manager detects that the other
//! managers have lost changes, its error message lists these descriptions.

use skep_model::*;

/// Describes a change that a user requested. Returns `None` for the swarm's internal changes, such as plans
/// and reports. The match has no wildcard, so that each new command must be classified.
pub fn describe(change: &Change) -> Option<String> {
    let text = match change {
        Change::ImportService(c) => format!("import service {}", c.service.spec.name),
        Change::CreateService(c) => format!("create service {}", c.spec.name),
        Change::UpdateService(c) => format!("update service {}", c.spec.name),
        Change::RemoveService(c) => format!("remove service {}", c.id),
        Change::CreateNetwork(c) => format!("create network {}", c.spec.name),
        Change::RemoveNetwork(c) => format!("remove network {}", c.id),
        Change::MakeAttachable(c) => format!("make network {} attachable", c.id),
        Change::IsolateNetwork(c) => format!("change the isolation of network {}", c.id),
        Change::CreateSecretOrConfig(c) => format!("create {} {}", c.kind().as_str(), c.spec.name),
        Change::UpdateSecretOrConfig(c) => format!("update {} {}", c.kind().as_str(), c.id),
        Change::UpdateContent(c) => format!("update {} {}", c.kind().as_str(), c.id),
        Change::RemoveSecretOrConfig(c) => format!("remove {} {}", c.kind().as_str(), c.id),
        Change::UpdateNode(c) => format!("update node {}", c.id),
        Change::RemoveNode(c) => format!("remove node {}", c.id),
        Change::UpdateCluster(_) => "update the swarm".to_string(),
        Change::CreateFloatingIp(c) => format!("create floating IP {}", c.spec.address),
        Change::RemoveFloatingIp(c) => format!("remove floating IP {}", c.id),
        Change::UpdateDenyList(c) if *c != UpdateDenyList::default() => "change the deny list".to_string(),
        Change::UpdateSilence(c) if c.remove => {
            format!("remove the silence of {:?} on {:?}", c.check, c.object)
        }
        Change::UpdateSilence(c) => format!("silence {:?} on {:?}", c.check, c.object),
        Change::SetBackupRepository(_) => "set the backup repository".to_string(),
        Change::SetBackupPassword(_) => "change the backup password".to_string(),
        Change::SetReplicationInterval(_) => "set the replication interval".to_string(),
        Change::CreateJoinToken(c) => format!("create join token {}", c.token.id),
        Change::RemoveJoinToken(c) => format!("remove join token {}", c.id),
        Change::MoveFloatingIp(c) => format!("move floating IP {}", c.id),
        Change::UpdateFloatingIp(c) => format!("update floating IP {}", c.id),
        Change::RunService(c) => format!("run service {}", c.service_id),
        Change::RaiseLevel(c) => format!("raise the feature level to {}", c.level),
        Change::StartMoves(_) => "move volumes".to_string(),
        Change::CancelMove(c) => format!("cancel volume move {}", c.id),
        Change::ChooseVolume(c) => format!("choose the data of volume {}", c.id),
        Change::ImportVolumes(_) => "import volumes".to_string(),
        Change::ForgetVolume(c) => format!("remove volume {}", c.volume),
        Change::StartVolumeJob(c) if c.kind() == VolumeJobKind::Restore => {
            format!("restore volume {}", c.volumes.join(" and "))
        }
        Change::InitCluster(_)
        | Change::ForceNewCluster(_)
        | Change::FinishRootRotation(_)
        | Change::RotateProbeKey(_)
        | Change::CreateNode(_)
        | Change::ReportNode(_)
        | Change::PlanTasks(_)
        | Change::ReportTasks(_)
        | Change::CreateAttachment(_)
        | Change::UpdateAttachment(_)
        | Change::RankFloatingIps(_)
        | Change::ExpireContents(_)
        | Change::UpdateDenyList(_)
        | Change::ReportMove(_)
        | Change::ReportVolumes(_)
        | Change::StartVolumeJob(_)
        | Change::CancelVolumeJob(_)
        | Change::ReportVolumeJob(_)
        | Change::PlanReplication(_)
        | Change::ReportReplication(_)
        | Change::ReportLease(_) => return None,
    };
    Some(text)
}

/// Describes the first `limit` commands, and counts the rest: `create config a, create config b and 3 more`.
pub fn summarize<'a>(commands: impl Iterator<Item = &'a Command>, limit: usize) -> String {
    let all: Vec<String> = commands
        .filter_map(|command| describe(command.change.as_ref()?))
        .collect();
    let named = all.iter().take(limit).cloned().collect::<Vec<_>>().join(", ");
    match all.len() {
        0 => "no requested change".to_string(),
        count if count > limit => format!("{named} and {} more", count - limit),
        _ => named,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(change: Change) -> Command {
        Command {
            now: 0,
            change: Some(change),
            request_id: None,
        }
    }

    #[test]
    fn summary_names_and_counts_user_changes() {
        let network = |name: &str| {
            let mut create = CreateNetwork::default();
            create.spec.name = name.to_string();
            command(Change::CreateNetwork(create))
        };
        let own = command(Change::PlanTasks(PlanTasks::default()));
        let all = [network("a"), own.clone(), network("b"), network("c")];
        assert_eq!(
            summarize(all.iter(), 2),
            "create network a, create network b and 1 more"
        );
        assert_eq!(
            summarize(all[..3].iter(), 2),
            "create network a, create network b"
        );
        assert_eq!(summarize([own].iter(), 2), "no requested change");
    }

    #[test]
    fn tokens_moves_and_manual_runs_are_user_changes() {
        for change in [
            Change::RemoveJoinToken(RemoveJoinToken::default()),
            Change::MoveFloatingIp(MoveFloatingIp::default()),
            Change::StartMoves(StartMoves::default()),
            Change::ChooseVolume(ChooseVolume::default()),
            Change::RunService(RunService::default()),
        ] {
            assert!(describe(&change).is_some());
        }
        assert_eq!(describe(&Change::StartVolumeJob(VolumeJob::default())), None);
    }
}
