//! `skep status`: summarises the swarm's health on one screen, with each problem and its advice. Sets the
//! line limit, and chooses the extra rows that `--all` shows. The values come from
//! `agent/node/src/daemon/status_endpoints.rs`.

use std::path::{Path, PathBuf};

use anyhow::{anyhow, ensure};
use skep_client::endpoint::Endpoint;
use skep_client::output::Format;
use skep_docker::engine::Engine;
use skep_host::docker_socket::{self, swarm_mode_message};
use skep_migrate_common::port_forwarding::{self, redeploy_check};
use skep_model::StringEnum;
use skep_model::api::finding::{Finding, FindingId, Health};
use skep_model::api::status::{Count, Status, SwarmStatus};

use super::json;
use super::tables::{render_table, table};

/// The max number of output lines. The output and the next prompt then fit an 80 by 24 terminal.
const MAX_LINES: usize = 23;
const TERMINAL_WIDTH: usize = 80;

#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Also list this node's tasks, the other nodes, and all problems
    #[arg(short, long)]
    pub all: bool,
    /// Exit with 1 unless the swarm is healthy. Silenced findings do not count. Needs a manager
    #[arg(long)]
    pub check: bool,
    /// Print a table, or one JSON document
    #[arg(long, value_enum, default_value_t = Format::Table)]
    pub format: Format,
    #[arg(long, env = "SKEP_DOCKER_SOCKET", hide = true)]
    pub docker_socket: Option<PathBuf>,
}

/// # Errors
/// Fails if the agent is unreachable. With `--check`, also fails unless the swarm is known to be healthy.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let status: Status = match skep_client::get("/skep/status").await {
        Ok(status) => status,
        // The state of this host's Engine cannot explain why a remote agent is unreachable.
        Err(error) if Endpoint::current()?.is_remote() => return Err(error),
        Err(error) => return Err(explain_unreachable(error, options.docker_socket.as_deref()).await),
    };
    let status = &status;
    options
        .format
        .print(json::Status::from(status), || match options.all {
            true => format!("{}\n\n{}", format_summary(status, usize::MAX), details(status)),
            false => format_summary(status, MAX_LINES),
        })?;
    if options.check {
        ensure_healthy(status)?;
    }
    Ok(())
}

/// Fails on a node without a manager, because its `healthy` says nothing about the swarm.
fn ensure_healthy(status: &Status) -> anyhow::Result<()> {
    let health = status.health;
    ensure!(health == Health::Healthy, "the status is {}", health.as_str());
    ensure!(
        status.overview.is_some(),
        "only a manager knows whether the swarm is healthy: run this command on one"
    );
    Ok(())
}

/// Replaces the connection `error` with an explanation if the Docker Engine is in Swarm mode, because the
/// agent then serves no API. Otherwise returns `error` unchanged.
async fn explain_unreachable(error: anyhow::Error, engine: Option<&Path>) -> anyhow::Error {
    let socket = docker_socket::engine_socket(engine);
    let engine = Engine::new(socket.clone());
    if !engine.info().await.is_ok_and(|info| info.swarm_active) {
        return error;
    }
    let problem = async {
        // Ignore an error from `conflict_warning`. That function lists Docker Swarm's services, so it always
        // fails on a worker.
        let conflict = redeploy_check::conflict_warning(&port_forwarding::state_dir()?, &engine).await;
        anyhow::Ok(
            conflict
                .unwrap_or_default()
                .or(port_forwarding::migration_notice()?),
        )
    };
    match problem.await {
        Ok(Some(problem)) => anyhow!(problem),
        // An error is expected for users other than root, who cannot read a migration's port forwarding
        // table.
        Ok(None) | Err(_) => anyhow!(swarm_mode_message(&socket)),
    }
}

/// Formats the summary in at most `limit` terminal lines.
fn format_summary(status: &Status, limit: usize) -> String {
    let findings = &status.findings;
    let facts = summary_rows(status);
    let mut lines = vec![headline(status, findings.first())];
    lines.extend(findings.iter().take(1).flat_map(advice_lines));
    let used: usize = lines.iter().chain(&facts).map(|line| wrapped_rows(line)).sum();
    // Reserve two lines: an empty one, and one for "and N more".
    let mut left = limit.saturating_sub(used + 2 + usize::from(!status.silenced.is_empty()));
    let mut others = findings.iter().skip(1);
    while let Some(finding) = others.next() {
        let also = [vec![format!("also: {}", finding.text)], advice_lines(finding)].concat();
        let needed: usize = also.iter().map(|line| wrapped_rows(line)).sum();
        if needed > left {
            lines.push(format!("and {} more: skep status --all", others.len() + 1));
            break;
        }
        left -= needed;
        lines.extend(also);
    }
    if !status.silenced.is_empty() {
        lines.push(format_silenced(&status.silenced));
    }
    lines.push(String::new());
    lines.extend(facts);
    lines.join("\n")
}

/// Lists the silenced findings on one line.
fn format_silenced(silenced: &[Finding]) -> String {
    let name = |finding: &Finding| {
        format!("{} {}", finding.id, finding.object)
            .trim_end()
            .to_string()
    };
    let line = format!(
        "silenced: {}",
        Vec::from_iter(silenced.iter().map(name)).join(", ")
    );
    match wrapped_rows(&line) {
        1 => line,
        _ => format!("{} silenced: skep status --all", silenced.len()),
    }
}

fn wrapped_rows(line: &str) -> usize {
    line.chars().count().div_ceil(TERMINAL_WIDTH).max(1)
}

fn headline(status: &Status, worst: Option<&Finding>) -> String {
    let health = match status.swarm {
        SwarmStatus::Inactive => "not in a swarm",
        SwarmStatus::Starting => "starting",
        _ => status.health.as_str(),
    };
    match worst {
        Some(finding) => format!("{health}: {}", finding.text),
        None => health.to_string(),
    }
}

fn advice_lines(finding: &Finding) -> Vec<String> {
    finding.advice.lines("    ")
}

fn summary_rows(status: &Status) -> Vec<String> {
    let member = status.swarm.member();
    let mut facts = table(&[]);
    if let Some(member) = member {
        let name = member.hostname.as_deref().unwrap_or(&member.node_id);
        let mut fields = vec![name, member.role.as_str(), &member.address];
        fields.retain(|word| !word.is_empty());
        facts.add_row(["this node", &fields.join(", ")]);
    } else if let Some(node_id) = status.swarm.node_id() {
        facts.add_row(["this node", node_id]);
    }
    let ratio = |count: Count, what: &str| format!("{} of {} {what}", count.healthy, count.total);
    let if_current = |count: Count, what: &str| match status.is_stale {
        true => "unknown".to_string(),
        false => ratio(count, what),
    };
    if let Some(overview) = status.overview {
        let leader = member.and_then(|member| member.leader_name.as_ref());
        let leads = leader.map(|name| format!(", {name} leads")).unwrap_or_default();
        facts.add_row([
            "managers",
            &format!("{}{leads}", ratio(overview.managers, "reachable")),
        ]);
        facts.add_row(["nodes", &if_current(overview.nodes, "ready")]);
        facts.add_row(["services", &if_current(overview.services, "complete")]);
        facts.add_row(["tasks", &if_current(overview.tasks, "running")]);
    } else if let Some(member) = member {
        let nodes = Count::tally(&member.nodes, |node| node.ready);
        facts.add_row(["nodes", &if_current(nodes, "ready")]);
    }
    let lacks_socket = status
        .findings
        .iter()
        .any(|one| one.id == FindingId::DockerSocket);
    if matches!(status.swarm, SwarmStatus::Inactive) && !lacks_socket {
        facts.add_row(["to begin", "docker swarm init, or docker swarm join"]);
    }
    let mut versions = format!("Skep {}", status.version);
    if let Some(level) = member.and_then(|member| member.level) {
        versions.push_str(&format!(" at feature level {level}"));
    }
    if let Some(engine) = &status.engine.version {
        versions.push_str(&format!(", Docker {engine}"));
    }
    facts.add_row(["versions", &versions]);
    facts
        .to_string()
        .lines()
        .map(|line| line.trim_end().to_string())
        .collect()
}

/// The extra output of `--all`.
fn details(status: &Status) -> String {
    let Some(member) = status.swarm.member() else {
        let node = status.swarm.node_id().map(|node_id| ["node", node_id]);
        return render_table(&[], node).unwrap_or_default();
    };
    let applied = member.network.applied.map(|index| index.to_string());
    let facts = [
        ["swarm", &member.cluster_id],
        ["node", &member.node_id],
        ["leader", member.leader.as_deref().unwrap_or_default()],
        [
            "session with",
            member.session.manager.as_deref().unwrap_or_default(),
        ],
        ["assignments", &member.assignments.index.to_string()],
        ["tables", &applied.unwrap_or_default()],
    ];
    let nodes = member.nodes.iter().map(|node| {
        [
            node.id.to_string(),
            node.hostname.clone(),
            node.address.clone(),
            node.index.to_string(),
            if status.is_stale {
                "unknown".to_string()
            } else {
                node.ready.to_string()
            },
        ]
    });
    let tasks = member.tasks.iter().map(|task| {
        [
            task.id.as_str(),
            &task.name,
            task.desired.as_str(),
            task.state.as_str(),
            &task.error,
        ]
    });
    let conditions = status.conditions.iter().map(|condition| {
        let node = member
            .nodes
            .iter()
            .find(|node| node.id.as_str() == condition.object);
        [
            condition.kind.clone(),
            node.map_or(&condition.object, |node| &node.hostname).clone(),
            condition.state.as_str().to_string(),
        ]
    });
    let shown = status.findings.iter().map(|finding| (finding, "no"));
    let findings = shown.chain(status.silenced.iter().map(|finding| (finding, "yes")));
    let findings =
        findings.map(|(finding, silenced)| [finding.id.as_str(), &finding.object, silenced, &finding.text]);
    let parts = [
        render_table(&["CHECK", "OBJECT", "SILENCED", "FINDING"], findings),
        render_table(&[], facts.into_iter().filter(|[_, value]| !value.is_empty())),
        render_table(&["ID", "HOSTNAME", "ADDRESS", "INDEX", "READY"], nodes),
        render_table(&["ID", "NAME", "DESIRED", "STATE", "ERROR"], tasks),
        render_table(&["KIND", "OBJECT", "CONDITION"], conditions),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("\n\n")
}

#[cfg(test)]
mod tests {
    use crate::commands::from_json;
    use serde_json::{Value, json};
    use skep_model::api::finding::{FindingId, health};

    use super::*;

    fn response(findings: &[Finding]) -> Status {
        let nodes: Vec<Value> = (0..100)
            .map(|n| json!({"id": n.to_string(), "ready": true}))
            .collect();
        let count = json!({"healthy": 100, "total": 100});
        from_json(json!({
            "version": "0.2.0",
            "engine": {"version": "28.0.1", "live_restore": true},
            "health": health(findings),
            "findings": findings,
            "overview": {"nodes": count, "managers": {"healthy": 3, "total": 3}, "services": count, "tasks": count},
            "swarm": {"state": "active", "role": "manager", "hostname": "n1", "node_id": "id1", "address": "192.0.2.1",
                "leader_name": "n2", "level": 2, "nodes": nodes},
        }))
    }

    #[test]
    fn healthy_swarm_prints_short_summary() {
        let shown = format_summary(&response(&[]), MAX_LINES);
        let lines: Vec<String> = shown
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        let expected = [
            "healthy",
            "",
            "this node n1, manager, 192.0.2.1",
            "managers 3 of 3 reachable, n2 leads",
            "nodes 100 of 100 ready",
            "services 100 of 100 complete",
            "tasks 100 of 100 running",
            "versions Skep 0.2.0 at feature level 2, Docker 28.0.1",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn only_a_healthy_manager_passes_the_check() {
        let warning = |id| Finding::warning(id, "", "");
        for finding in [
            warning(FindingId::NodeDown),
            warning(FindingId::Unknown),
            Finding::error(FindingId::Service, "", ""),
        ] {
            assert!(ensure_healthy(&response(&[finding])).is_err());
        }
        let mut status = response(&[]);
        status.silenced = vec![warning(FindingId::NodeDown)];
        ensure_healthy(&status).unwrap();
        status.overview = None;
        assert!(ensure_healthy(&status).is_err());
    }

    #[test]
    fn stale_counts_are_shown_as_unknown() {
        let mut status = response(&[]);
        status.is_stale = true;
        let shown = format_summary(&status, MAX_LINES);
        assert!(
            shown.matches("unknown").count() == 3 && !shown.contains("100"),
            "{shown}"
        );
    }

    #[test]
    fn summary_fits_one_screen() {
        let long = "the reason is long ".repeat(9);
        let findings: Vec<Finding> = (0..50)
            .map(|n| {
                Finding::error(
                    FindingId::Service,
                    format!("service {n}: {long}"),
                    "docker service ps",
                )
            })
            .collect();
        let status = response(&findings);
        let shown = format_summary(&status, MAX_LINES);
        assert!(shown.starts_with("failing: service 0: the reason"), "{shown}");
        assert!(shown.contains("\nand 47 more: skep status --all\n"), "{shown}");
        assert!(
            shown.lines().map(wrapped_rows).sum::<usize>() <= MAX_LINES,
            "{shown}"
        );
        let all = format_summary(&status, usize::MAX);
        assert!(all.contains("also: service 49"), "{all}");
        assert!(details(&status).lines().count() > 100);
    }

    #[test]
    fn silenced_findings_stay_listed() {
        let mut status = response(&[]);
        status.silenced = vec![Finding {
            object: "n3".into(),
            ..Finding::warning(FindingId::NodeDown, "node n3 is down", "")
        }];
        let shown = format_summary(&status, MAX_LINES);
        assert!(shown.starts_with("healthy\nsilenced: node-down n3\n"), "{shown}");
        assert!(details(&status).contains("node n3 is down"));
        status.silenced = vec![status.silenced[0].clone(); 50];
        assert!(format_summary(&status, MAX_LINES).contains("\n50 silenced: skep status --all\n"));
    }

    #[test]
    fn node_without_swarm_shows_setup_hint() {
        let response =
            from_json(json!({"findings": [], "health": "healthy", "swarm": {"state": "inactive"}}));
        let shown = format_summary(&response, MAX_LINES);
        assert!(
            shown.starts_with("not in a swarm\n") && shown.contains("docker swarm init"),
            "{shown}"
        );
    }
}
