//! `skep ps`: lists the containers of the swarm's tasks on all nodes. `docker ps` covers only one node.

use skep_client::output::Format;
use skep_model::StringEnum;
use skep_model::api::containers::ContainerInfo;
use skep_model::image_name;

use super::json;
use super::service_lookup::fetch_containers;
use super::tables;

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Show only the containers of these services or stacks
    #[arg(value_name = "SERVICE|STACK")]
    references: Vec<String>,
    /// Also show containers that have exited
    #[arg(short, long)]
    all: bool,
    /// Print a table, or one JSON document
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// # Errors
/// Fails if the agent is unreachable, or if this node is not a manager.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let endpoint = if options.all {
        "/skep/containers?all=1"
    } else {
        "/skep/containers"
    };
    let containers = fetch_containers(endpoint, &options.references).await?;
    let document: Vec<json::Container> = json::list(&containers);
    options.format.print(document, || table(containers))
}

/// Formats the containers as a table. Ids and names are shortened, but remain valid as command arguments.
fn table(containers: Vec<ContainerInfo>) -> String {
    let rows = containers.iter().map(|row| {
        let id = row.id.get(..12).unwrap_or(&row.id);
        let name = row
            .name
            .rsplit_once('.')
            .map_or(row.name.as_str(), |(name, _)| name);
        let node = row.node.as_deref().unwrap_or_default();
        let since = tables::relative_time(&row.since);
        // The digest alone would take 72 columns.
        let image = image_name::without_digest(&row.image);
        [id, name, node, row.state.as_str(), &since, image].map(String::from)
    });
    let rendered = tables::render_table(&["CONTAINER ID", "NAME", "NODE", "STATE", "SINCE", "IMAGE"], rows);
    rendered.unwrap_or_else(|| "no container of a task".to_string())
}

#[cfg(test)]
mod tests {
    use crate::commands::from_json;
    use serde_json::json;

    use super::*;

    #[test]
    fn prints_short_ids_and_names() {
        let row = json!({"id": "0123456789abcdef", "name": "web.1.xyz", "node": "n2", "state": "running",
            "since": "2020-12-22T22:00:00Z", "image": "nginx:1@sha256:00"});
        let shown = table(from_json(json!([row])));
        let line: Vec<&str> = shown.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(line[..4], ["0123456789ab", "web.1", "n2", "running"]);
        assert_eq!(line[5..], ["days", "ago", "nginx:1"]);
        assert_eq!(table(Vec::new()), "no container of a task");
    }
}
