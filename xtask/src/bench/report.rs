//! Writes a benchmark's report as tables and notes for people, and as machine-readable files in
//! `target/bench/`.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use comfy_table::{Table, presets};
use serde_json::Value;
use skep_tests::Engine;

use super::agent::Agent;

pub struct Report {
    /// Tables and notes.
    pub paragraphs: Vec<String>,
    /// Name and content of each file.
    pub files: Vec<(String, String)>,
}

impl Report {
    /// `json` becomes the file `NAME.json`.
    pub fn new(name: &str, json: &Value, paragraphs: Vec<String>) -> Report {
        let files = vec![(format!("{name}.json"), format!("{json:#}"))];
        Report { paragraphs, files }
    }

    /// Writes the files, and returns their paths. A smoke run has its own directory, so it overwrites no real
    /// results.
    pub fn write(&self, smoke: bool) -> Result<Vec<PathBuf>> {
        let directory = skep_tests::target_dir().join(if smoke { "bench/smoke" } else { "bench" });
        fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
        let write = |(name, content): &(String, String)| {
            let path = directory.join(name);
            fs::write(&path, content).with_context(|| format!("write {}", path.display()))?;
            Ok(path)
        };
        self.files.iter().map(write).collect()
    }

    /// Prints which agent and Docker Engine were measured, and then the report.
    pub fn show(&self, agent: &Agent) -> Result<()> {
        let engine = Engine::from_env()?.version()?;
        println!("\n{agent} The Docker Engine is version {engine}.");
        self.print(agent.smoke)
    }

    /// Prints the tables and the notes. Then writes the files and prints their paths.
    pub fn print(&self, smoke: bool) -> Result<()> {
        println!("\n{}", self.paragraphs.join("\n\n"));
        if smoke {
            println!(
                "\nThis was a smoke run. Its sizes are smaller than the tables say, so ignore the figures and the goals."
            );
        }
        for path in self.write(smoke)? {
            println!("{}", path.display());
        }
        Ok(())
    }
}

/// Lays out a table. In `head` and in each row, `|` separates the cells.
pub fn table(head: &str, rows: impl IntoIterator<Item = String>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(head.split('|'));
    for row in rows {
        table.add_row(row.split('|'));
    }
    table.trim_fmt()
}
