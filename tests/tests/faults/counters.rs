//! Counts what runs have done and checked: seeds, faults by kind, operations and connections.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fmt, fs};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Counters(BTreeMap<String, usize>);

impl Counters {
    pub fn add(&mut self, name: &str, count: usize) {
        *self.0.entry(name.to_string()).or_default() += count;
    }

    pub fn get(&self, name: &str) -> usize {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Adds this tally to the one in `file`, and returns the sum.
    pub fn add_to_file(&self, file: &Path) -> Result<Counters> {
        let mut sum = Counters::default();
        if file.exists() {
            let damaged = || format!("{} is damaged: remove it", file.display());
            sum = serde_json::from_slice(&fs::read(file)?).with_context(damaged)?;
        }
        self.0.iter().for_each(|(name, count)| sum.add(name, *count));
        fs::write(file, serde_json::to_vec_pretty(&sum)?)
            .with_context(|| format!("write {}", file.display()))?;
        Ok(sum)
    }
}

impl fmt::Display for Counters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.0.iter().map(|(name, count)| format!("{name}: {count}"));
        f.write_str(&counts.collect::<Vec<_>>().join(", "))
    }
}
