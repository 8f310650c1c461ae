//! Describes a change in a few words, such as "create service web". When a manager detects that the other
//! managers have lost changes, its error message lists these descriptions.

use skep_model::*;

/// Describes a change that a user requested. Returns `None` for the swarm's internal changes, such as plans
/// and reports.
pub fn describe(change: &Change) -> Option<String> {
    let text = match change {
        Change::ImportService(c) => format!("import service {}", c.service.spec.name),
        Change::CreateService(c) => format!("create service {}", c.spec.name),
        Change::UpdateService(c) => format!("update service {}", c.spec.name),
        Change::RemoveService(c) => format!("remove service {}", c.id),
        Change::CreateNetwork(c) => format!("create network {}", c.spec.name),
        Change::RemoveNetwork(c) => format!("remove network {}", c.id),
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
        Change::SetBackupRepository(_) => "set the backup repository".to_string(),
        _ => return None,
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
}
