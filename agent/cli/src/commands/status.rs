//! `skep status`: summarises the swarm's health on one screen, with each problem and its remedy. Sets the line limit, and chooses the
//! extra rows that `--all` shows. The values come from `daemon/page.rs`.

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use serde_json::Value;
use skep_client::ask;
use skep_client::json::text;
use skep_client::output::Format;
use skep_docker::engine::Engine;
use skep_host::docker_socket::{self, in_swarm_mode};
use skep_host::say;
use skep_migrate::forwarding::{self, wrong_side};
use skep_orchestrator::finding::Finding;
use skep_orchestrator::overview::{Count, Overview};

use super::show::{rows_of, table};

/// A terminal of 24 lines of 80 characters, with the prompt.
const LINES: usize = 23;
const WIDTH: usize = 80;

#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Also list this node's tasks, the other nodes, and all that is wrong
    #[arg(short, long)]
    pub all: bool,
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
    #[arg(long, env = "SKEP_DOCKER_SOCKET", hide = true)]
    pub docker_socket: Option<PathBuf>,
}

/// # Errors
/// When the agent cannot be reached.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let answer = match ask("status").await {
        Ok(answer) => answer,
        Err(error) => return Err(why(error, options.docker_socket.as_deref()).await),
    };
    let text = match options.output {
        Format::Json => serde_json::to_string_pretty(&answer)?,
        Format::Table if options.all => format!("{}\n\n{}", screen(&answer, usize::MAX)?, details(&answer)),
        Format::Table => screen(&answer, LINES)?,
    };
    say!("{text}");
    Ok(())
}

/// The agent serves no API beside an Engine that is in Swarm mode. Whoever asks should read that before anything else.
async fn why(error: anyhow::Error, engine: Option<&Path>) -> anyhow::Error {
    let socket = docker_socket::of_engine(engine);
    let engine = Engine::new(socket.clone());
    if !engine.info().await.is_ok_and(|info| info.swarm_active) {
        return error;
    }
    let complaint = async {
        // Workers cannot list services.
        let wrong = wrong_side::complaint(&forwarding::state_dir()?, &engine).await;
        anyhow::Ok(wrong.unwrap_or_default().or(forwarding::under_way()?))
    };
    match complaint.await {
        Ok(Some(complaint)) => anyhow!(complaint),
        // Only root can read the table of a move.
        Ok(None) | Err(_) => anyhow!(in_swarm_mode(&socket)),
    }
}

/// In at most so many lines of a terminal.
fn screen(answer: &Value, limit: usize) -> serde_json::Result<String> {
    let findings: Vec<Finding> = serde_json::from_value(answer["findings"].clone())?;
    let facts = facts(answer)?;
    let mut lines = vec![head(answer, findings.first())];
    lines.extend(findings.first().and_then(fix));
    let used: usize = lines.iter().chain(&facts).map(|line| rows(line)).sum();
    // An empty line, and the one that counts what is left out.
    let mut left = limit.saturating_sub(used + 2);
    let mut others = findings.iter().skip(1);
    while let Some(finding) = others.next() {
        let also = [Some(format!("also: {}", finding.text)), fix(finding)];
        let also: Vec<String> = also.into_iter().flatten().collect();
        let needed: usize = also.iter().map(|line| rows(line)).sum();
        if needed > left {
            lines.push(format!("and {} more: skep status --all", others.len() + 1));
            break;
        }
        left -= needed;
        lines.extend(also);
    }
    lines.push(String::new());
    lines.extend(facts);
    Ok(lines.join("\n"))
}

fn rows(line: &str) -> usize {
    line.chars().count().div_ceil(WIDTH).max(1)
}

fn head(answer: &Value, worst: Option<&Finding>) -> String {
    let health = match answer["swarm"]["state"].as_str() {
        Some("inactive") => "not in a swarm",
        Some("starting") => "starting",
        _ => answer["health"].as_str().unwrap_or_default(),
    };
    match worst {
        Some(finding) => format!("{health}: {}", finding.text),
        None => health.to_string(),
    }
}

fn fix(finding: &Finding) -> Option<String> {
    (!finding.remedy.is_empty()).then(|| format!("    fix: {}", finding.remedy))
}

fn facts(answer: &Value) -> serde_json::Result<Vec<String>> {
    let swarm = &answer["swarm"];
    let overview: Option<Overview> = serde_json::from_value(answer["overview"].clone())?;
    let mut facts = table(&[]);
    let name = if swarm["hostname"].is_null() {
        &swarm["node_id"]
    } else {
        &swarm["hostname"]
    };
    if !name.is_null() {
        let words = [text(name), text(&swarm["role"]), text(&swarm["address"])];
        let words: Vec<String> = words.into_iter().filter(|word| !word.is_empty()).collect();
        facts.add_row(["this node", &words.join(", ")]);
    }
    let of = |count: Count, what: &str| format!("{} of {} {what}", count.good, count.all);
    if let Some(overview) = overview {
        let leader = &swarm["leader_name"];
        let leads = leader
            .as_str()
            .map(|name| format!(", {name} leads"))
            .unwrap_or_default();
        facts.add_row(["managers", &format!("{}{leads}", of(overview.managers, "answer"))]);
        facts.add_row(["nodes", &of(overview.nodes, "ready")]);
        facts.add_row(["services", &of(overview.services, "complete")]);
        facts.add_row(["tasks", &of(overview.tasks, "running")]);
    } else if let Some(nodes) = swarm["nodes"].as_array() {
        let nodes = Count::of(nodes, |node| node["ready"] == true);
        facts.add_row(["nodes", &of(nodes, "ready")]);
    }
    if swarm["state"] == "inactive" {
        facts.add_row(["to begin", "docker swarm init, or docker swarm join"]);
    }
    let mut versions = format!("Skep {}", text(&answer["version"]));
    if let Some(level) = swarm["level"].as_u64() {
        versions.push_str(&format!(" at feature level {level}"));
    }
    if let Some(engine) = answer["engine"]["version"].as_str() {
        versions.push_str(&format!(", Docker {engine}"));
    }
    facts.add_row(["versions", &versions]);
    let lines = facts.lines().map(|line| line.trim_end().to_string());
    Ok(lines.collect())
}

/// What few people look for.
fn details(answer: &Value) -> String {
    let swarm = &answer["swarm"];
    let mut facts = table(&[]);
    let rows: [(&str, &Value); 6] = [
        ("swarm", &swarm["cluster_id"]),
        ("node", &swarm["node_id"]),
        ("leader", &swarm["leader"]),
        ("session with", &swarm["session"]["manager"]),
        ("assignments", &swarm["assignments"]["index"]),
        ("tables", &swarm["network"]["applied"]),
    ];
    for (name, value) in rows {
        if !text(value).is_empty() {
            facts.add_row([name, &text(value)]);
        }
    }
    let nodes = rows_of(
        &swarm["nodes"],
        &["ID", "HOSTNAME", "ADDRESS", "INDEX", "READY"],
        &["id", "hostname", "address", "index", "ready"],
    );
    let tasks = rows_of(
        &swarm["tasks"],
        &["ID", "NAME", "DESIRED", "STATE", "ERROR"],
        &["id", "name", "desired", "state", "error"],
    );
    let parts = [Some(facts.to_string()), nodes, tasks];
    parts.into_iter().flatten().collect::<Vec<_>>().join("\n\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skep_orchestrator::finding::health;

    use super::*;

    fn answer(findings: &[Finding]) -> Value {
        let nodes: Vec<Value> = (0..100)
            .map(|n| json!({"id": n.to_string(), "ready": true}))
            .collect();
        let count = json!({"good": 100, "all": 100});
        json!({
            "version": "0.2.0",
            "engine": {"version": "28.0.1", "live_restore": true},
            "health": health(findings),
            "findings": findings,
            "overview": {"nodes": count, "managers": {"good": 3, "all": 3}, "services": count, "tasks": count},
            "swarm": {"state": "active", "role": "manager", "hostname": "n1", "node_id": "id1", "address": "192.0.2.1",
                "leader_name": "n2", "level": 2, "nodes": nodes},
        })
    }

    #[test]
    fn a_healthy_swarm_is_a_word_and_some_facts() {
        let shown = screen(&answer(&[]), LINES).unwrap();
        let lines: Vec<String> = shown
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        let expected = [
            "healthy",
            "",
            "this node n1, manager, 192.0.2.1",
            "managers 3 of 3 answer, n2 leads",
            "nodes 100 of 100 ready",
            "services 100 of 100 complete",
            "tasks 100 of 100 running",
            "versions Skep 0.2.0 at feature level 2, Docker 28.0.1",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn whatever_is_wrong_fits_a_screen() {
        let long = "the reason is long ".repeat(9);
        let findings: Vec<Finding> = (0..50)
            .map(|n| Finding::error("service", format!("service {n}: {long}"), "docker service ps"))
            .collect();
        let answer = answer(&findings);
        let shown = screen(&answer, LINES).unwrap();
        assert!(shown.starts_with("failing: service 0: the reason"), "{shown}");
        assert!(shown.contains("\nand 47 more: skep status --all\n"), "{shown}");
        assert!(shown.lines().map(rows).sum::<usize>() <= LINES, "{shown}");
        let all = screen(&answer, usize::MAX).unwrap();
        assert!(all.contains("also: service 49"), "{all}");
        assert!(details(&answer).lines().count() > 100);
    }

    #[test]
    fn a_node_without_a_swarm_is_told_how_to_begin() {
        let answer = json!({"findings": [], "health": "healthy", "swarm": {"state": "inactive"}});
        let shown = screen(&answer, LINES).unwrap();
        assert!(
            shown.starts_with("not in a swarm\n") && shown.contains("docker swarm init"),
            "{shown}"
        );
    }
}
