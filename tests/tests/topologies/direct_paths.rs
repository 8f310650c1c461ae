//! Reads the state of the direct paths between the two nodes.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::fixture::{Fixture, words};

/// Checks that both nodes have decided on the path for this kind of traffic, and how.
pub fn expect(fixture: &Fixture, traffic: &str, is_direct: bool) -> Result<()> {
    let status = fixture
        .cluster
        .node(1)
        .skep(&words("net direct status --format json"))?;
    let status: Value = serde_json::from_str(&status)?;
    let paths = status["paths"].as_array().context("no list of paths")?;
    let expected = paths.iter().filter(|path| {
        let text = |field: &str| path[field].as_str().unwrap_or_default().to_string();
        let is_undecided = ["not tested", "idle"]
            .iter()
            .any(|start| text("reason").starts_with(start));
        text("traffic").contains(traffic) && path["direct"] == is_direct && !is_undecided
    });
    ensure!(expected.count() == 2, "{status}");
    Ok(())
}
