//! Runs Debian's Prometheus, which scrapes a swarm's metrics every second and evaluates the alert rules.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::client::{Client, Load};

const PORT: u16 = 9090;

/// The scrape targets and the rules.
pub struct Sources<'a> {
    /// A node's `/targets`.
    pub targets: &'a str,
    pub rules: &'a Path,
    /// The series to drop, as a regular expression over their name, instance and directory, joined with `;`.
    pub ignored: &'a str,
}

/// Recreates `folder` and writes the configuration there. Returns the start command, for `sh -c`.
pub fn prepare(folder: &Path, sources: &Sources, listen: &str) -> Result<String> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    fs::create_dir_all(folder)?;
    let settings = format!(
        "global:\n  scrape_interval: 1s\n  evaluation_interval: 1s\nrule_files: [{}]\nscrape_configs:\n- job_name: skep\n  http_sd_configs:\n  \
         - url: {}\n    refresh_interval: 1s\n  metric_relabel_configs:\n  - source_labels: [__name__, instance, folder]\n    \
         regex: {}\n    action: drop\n",
        sources.rules.display(),
        sources.targets,
        sources.ignored
    );
    fs::write(folder.join("prometheus.yml"), settings)?;
    let folder = folder.display();
    Ok(format!(
        "exec prometheus --config.file={folder}/prometheus.yml --storage.tsdb.path={folder}/data --web.listen-address={listen} 2>{folder}/log"
    ))
}

/// A Prometheus that runs outside the swarm until it is dropped.
pub struct Prometheus<'a> {
    client: &'a Client,
    _program: Load,
}

impl Prometheus<'_> {
    /// Starts Prometheus on the client.
    pub fn start<'a>(client: &'a Client, folder: &Path, sources: &Sources) -> Result<Prometheus<'a>> {
        let command = prepare(folder, sources, &format!("{}:{PORT}", client.address()))?;
        Ok(Prometheus {
            client,
            _program: client.start_program(&["sh", "-c", &command])?,
        })
    }

    /// The labels of each series that a query finds, with its value.
    pub fn ask(&self, query: &str) -> Result<Vec<(Value, String)>> {
        let url = format!("http://{}:{PORT}/api/v1/query", self.client.address());
        let query = format!("query={query}");
        let curl = [
            "curl",
            "-sS",
            "--noproxy",
            "*",
            "--max-time",
            "10",
            "--data-urlencode",
        ];
        let text = self.client.exec(&[&curl[..], &[&query, &url]].concat())?.ok()?;
        let answer: Value = serde_json::from_str(&text).with_context(|| text.clone())?;
        ensure!(answer["status"] == "success", "{text}");
        let found = answer["data"]["result"].as_array().context("no result")?.iter();
        let value = |series: &Value| series["value"][1].as_str().unwrap_or_default().to_string();
        Ok(found
            .map(|series| (series["metric"].clone(), value(series)))
            .collect())
    }
}
