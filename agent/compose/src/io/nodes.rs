//! Reads the swarm's nodes, with the properties that constraints can refer to.

use serde::Deserialize;
use skep_client::docker_api::NodeStatus;
use skep_client::get;
use skep_model::{Labels, Node, NodeDescription, NodeId, NodeSpec, Platform};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ApiNode {
    #[serde(rename = "ID")]
    id: NodeId,
    spec: NodeSpec,
    #[serde(default)]
    description: Description,
    #[serde(default)]
    status: NodeStatus,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Description {
    hostname: String,
    platform: Option<Platform>,
    engine: Engine,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Engine {
    labels: Option<Labels>,
}

pub async fn read() -> anyhow::Result<Vec<Node>> {
    let nodes: Vec<ApiNode> = get("/nodes").await?;
    let convert = |node: ApiNode| Node {
        id: node.id,
        spec: node.spec,
        state: node.status.state.into(),
        address: node.status.addr,
        description: Some(NodeDescription {
            hostname: node.description.hostname,
            platform: node.description.platform,
            engine_labels: node.description.engine.labels.unwrap_or_default(),
            ..NodeDescription::default()
        }),
        ..Node::default()
    };
    Ok(nodes.into_iter().map(convert).collect())
}
