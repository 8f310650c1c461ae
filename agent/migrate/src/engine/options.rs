//! The command-line options that several `skep migrate` commands share.

use std::path::PathBuf;

use anyhow::ensure;

use crate::core::firewall::AllowRule;
use crate::core::loss_notes::Loss;
use crate::core::translate::Translation;

#[derive(Clone, Debug, clap::Args)]
pub struct SourceOptions {
    /// Read the unlock key of a swarm with autolock from this file, instead of from standard input
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Also include the last changes, which a majority of the old managers may not have confirmed
    #[arg(long)]
    pub with_unconfirmed: bool,
    /// Who may connect to published ports, overriding the rules in DOCKER-USER: `all`, or networks separated
    /// by commas. Can be repeated
    #[arg(long, value_name = "[SERVICE=]NETWORKS")]
    pub allow: Vec<AllowRule>,
}

impl SourceOptions {
    /// Returns options that include the swarm's last change, even if it is not known to be committed. The old
    /// manager would also apply that change when it restarts.
    pub fn newest(key_file: Option<PathBuf>) -> SourceOptions {
        SourceOptions {
            key_file,
            with_unconfirmed: true,
            allow: Vec::new(),
        }
    }
}

#[derive(Debug, clap::Args)]
pub struct ConsentOptions {
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Continue although the plan lists these kinds of loss, such as `containers,jobs`. The plan shows the
    /// kinds in brackets
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    pub accept_loss: Vec<Loss>,
}

impl ConsentOptions {
    /// Fails if the migration would open ports or lose something, and the options do not allow that.
    pub fn check(&self, translated: &Translation) -> anyhow::Result<()> {
        ensure!(
            translated.firewall.unresolved.is_empty(),
            "Skep cannot translate all rules in DOCKER-USER (the plan lists them as UNRESOLVED): use --allow to specify who may connect"
        );
        Ok(translated.notes.check(&self.accept_loss)?)
    }
}

#[derive(Debug, clap::Args)]
pub struct UndoOptions {
    /// Discard the changes made in Skep since the migration
    #[arg(long)]
    pub discard_changes: bool,
    /// Read the unlock key of the old swarm from this file, instead of from standard input
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    #[command(flatten)]
    pub consent: ConsentOptions,
}
