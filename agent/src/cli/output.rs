//! The option `--output` of the commands that print a table or JSON.

use clap::ValueEnum;

#[derive(Debug, clap::Args)]
pub struct Output {
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    Table,
    Json,
}
