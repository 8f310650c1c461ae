//! Defines the options and tables of `skep dns zone add`, `ls` and `rm`. `control/src/api/dns.rs` checks the requests and zone names.

use std::time::Duration;

use anyhow::bail;
use clap::Subcommand;
use hyper::Method;
use serde_json::{Value, json};
use skep_client::json::{list, text};
use skep_client::output::Output;
use skep_client::{ask, escape, tell};
use skep_host::say;
use tokio::time::{sleep, timeout};

use super::show::table;

const PAGE: &str = "dns/zones";
/// How long a new zone may take until all nodes answer for it.
const DEADLINE: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub enum DnsCommand {
    /// Zones that every node answers for, with the names of services
    Zone {
        #[command(subcommand)]
        command: ZoneCommand,
    },
}

#[derive(Debug, Subcommand)]
pub enum ZoneCommand {
    /// Answer for a zone, on port 53 of every node
    Add {
        /// Part of a domain of yours, e.g. swarm.example.lan
        name: String,
    },
    /// List the zones, and where the nodes answer for them
    Ls(Output),
    /// Answer for a zone no longer
    Rm { name: String },
}

/// # Errors
/// When the agent cannot be reached, or refuses.
pub async fn run(command: DnsCommand) -> anyhow::Result<()> {
    let DnsCommand::Zone { command } = command;
    match command {
        ZoneCommand::Add { name } => add(&name).await,
        ZoneCommand::Ls(output) => output.output.print(&ask(PAGE).await?, shown),
        ZoneCommand::Rm { name } => {
            let removed = tell(Method::DELETE, &format!("{PAGE}/{}", escape(&name)), None).await?;
            say!("the swarm no longer answers for {}", text(&removed["zone"]));
            Ok(())
        }
    }
}

async fn add(name: &str) -> anyhow::Result<()> {
    let added = tell(Method::POST, PAGE, Some(&json!({"name": name}))).await?;
    let zone = text(&added["zone"]);
    for silent in list(&added["not_asked"]) {
        say!("not asked whether its port 53 is free: {}", text(silent));
    }
    let mut last = Value::Null;
    let answered = async {
        loop {
            last = ask(PAGE).await?;
            if list(&last["nodes"]).iter().all(answers) {
                return anyhow::Ok(());
            }
            sleep(LOOK).await;
        }
    };
    match timeout(DEADLINE, answered).await {
        Ok(answered) => answered?,
        Err(_) => bail!(
            "the swarm has zone {zone}, but not every node answers yet:\n{}",
            shown(&last)
        ),
    }
    say!("every node answers for {zone}. Next, have your name server forward it: see docs/dns.md");
    Ok(())
}

fn answers(node: &Value) -> bool {
    !list(&node["addresses"]).is_empty() && list(&node["problems"]).is_empty()
}

fn shown(answer: &Value) -> String {
    let zones: Vec<String> = list(&answer["zones"]).iter().map(text).collect();
    if zones.is_empty() {
        return "the swarm answers for no zone: 'skep dns zone add' changes that".to_string();
    }
    let mut nodes = table(&["NODE", "ANSWERS ON", "PROBLEMS"]);
    for node in list(&answer["nodes"]) {
        let lines = |value: &Value| list(value).iter().map(text).collect::<Vec<_>>().join("\n");
        nodes.add_row([
            text(&node["node"]),
            lines(&node["addresses"]),
            lines(&node["problems"]),
        ]);
    }
    format!("{}\n\n{nodes}", zones.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_cannot_answer_says_why() {
        let answer = json!({"zones": ["swarm.lan"], "nodes": [
            {"node": "n1", "addresses": ["192.0.2.1"], "problems": []},
            {"node": "n2", "addresses": [], "problems": ["port 53 is taken"]},
        ]});
        let text = shown(&answer);
        assert!(
            text.starts_with("swarm.lan\n") && text.contains("port 53 is taken"),
            "{text}"
        );
        assert_eq!(
            list(&answer["nodes"]).iter().filter(|node| answers(node)).count(),
            1
        );
    }
}
