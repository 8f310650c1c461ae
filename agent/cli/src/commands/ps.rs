//! `skep ps`: lists the containers of the swarm's tasks on all nodes. `docker ps` covers only one node.

use serde_json::{Value, json};
use skep_client::ask;
use skep_client::output::Format;

use super::show;

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Show containers that ended, too
    #[arg(short, long)]
    all: bool,
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
}

/// # Errors
/// When the agent cannot be reached, or this node is no manager.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let page = if options.all {
        "containers?all=1"
    } else {
        "containers"
    };
    let containers = ask(page).await?;
    options.output.print(containers, table)
}

/// Ids and names as short as commands take them.
fn table(mut containers: Value) -> String {
    for row in containers.as_array_mut().into_iter().flatten() {
        let (id, name) = (
            skep_client::json::text(&row["id"]),
            skep_client::json::text(&row["name"]),
        );
        row["id"] = json!(id.get(..12).unwrap_or(&id));
        row["name"] = json!(name.rsplit_once('.').map_or(name.as_str(), |(place, _)| place));
    }
    let header = ["CONTAINER ID", "NAME", "NODE", "STATE", "SINCE", "IMAGE"];
    let keys = ["id", "name", "node", "state", "since", "image"];
    let shown = show::rows_of(&containers, &header, &keys);
    shown.unwrap_or_else(|| "no container of a task".to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_that_commands_take() {
        let row = json!({"id": "0123456789abcdef", "name": "web.1.xyz", "node": "n2", "state": "running",
            "since": "2026-12-22T22:00:00Z", "image": "nginx:1"});
        let shown = table(json!([row]));
        let line: Vec<&str> = shown.lines().nth(1).unwrap().split_whitespace().collect();
        let wanted = [
            "0123456789ab",
            "web.1",
            "n2",
            "running",
            "2026-12-22T22:00:00Z",
            "nginx:1",
        ];
        assert_eq!(line, wanted);
        assert_eq!(table(json!([])), "no container of a task");
    }
}
