//! Defines the option `--format`, which chooses between a table and JSON.

use clap::ValueEnum;
use serde::Serialize;
use skep_host::say;

#[derive(Debug, clap::Args)]
pub struct Output {
    /// Print a table, or one JSON document
    #[arg(long, value_enum, default_value_t = Format::Table)]
    pub format: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    Table,
    Json,
}

/// A type that exists for `--format json`, and whose schema is in the manual. The agent's responses are
/// internal, and must not implement this trait.
pub trait Document: Serialize {}

impl<T: Document> Document for Vec<T> {}
impl<T: Document> Document for &T {}

impl Format {
    /// Prints the document as JSON, or the text that `table` returns.
    pub fn print(self, document: impl Document, table: impl FnOnce() -> String) -> anyhow::Result<()> {
        match self {
            Format::Json => print_json(&document)?,
            Format::Table => say!("{}", table()),
        }
        Ok(())
    }
}

pub fn print_json(document: &impl Document) -> anyhow::Result<()> {
    say!("{}", serde_json::to_string_pretty(document)?);
    Ok(())
}
