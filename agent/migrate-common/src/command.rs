//! The subcommands and options of `skep migrate`. `skep` uses them for its help, man pages and completions,
//! and to check a command line. `skep-migrate` parses the same command line again, and runs it.

use std::path::PathBuf;

use skep_client::output::Output;
use skep_client::restore::AddressArgs;

use crate::allow_rule::AllowRule;
use crate::loss::Loss;

#[derive(Debug, clap::Subcommand)]
pub enum MigrateCommand {
    /// Show what would be migrated, and what would differ. Changes nothing, and needs no agent
    Plan {
        /// A manager's /var/lib/docker/swarm, or a copy of it [default: that of this host]
        #[arg(value_name = "DIR")]
        dir: Option<PathBuf>,
        #[command(flatten)]
        source: SourceOptions,
        #[command(flatten)]
        ssh: SshOptions,
    },
    /// Migrate this swarm to Skep, host by host. Run it on a manager. Repeat it after a crash or Ctrl-C
    Run {
        /// Migrate this host next, then stop [default: migrate all hosts]
        host: Option<String>,
        #[command(flatten)]
        ssh: SshOptions,
        #[command(flatten)]
        source: SourceOptions,
        #[command(flatten)]
        consent: ConsentOptions,
        #[command(flatten)]
        addresses: AddressArgs,
    },
    /// Show the progress of a migration, and what runs where
    Status {
        /// Read the unlock key of the old swarm from this file, instead of from standard input
        #[arg(long, value_name = "FILE")]
        key_file: Option<PathBuf>,
        #[command(flatten)]
        ssh: SshOptions,
        #[command(flatten)]
        output: Output,
    },
    /// Serve the requests of a `skep migrate` that runs on another host
    #[command(hide = true)]
    Serve,
    /// Go back to Docker Swarm, keeping the changes made since `skep migrate run`
    Undo {
        #[command(flatten)]
        options: UndoOptions,
        #[command(flatten)]
        ssh: SshOptions,
    },
    /// Create a Skep swarm on this host from the files of a Docker swarm's manager, secrets included
    Rescue {
        /// A copy of a manager's /var/lib/docker/swarm
        #[arg(value_name = "DIR")]
        dir: PathBuf,
        /// The old node whose place this host takes, by name or id [default: the node with this host's name,
        /// else none]
        #[arg(long = "as", value_name = "NODE")]
        node: Option<String>,
        #[command(flatten)]
        source: SourceOptions,
        #[command(flatten)]
        consent: ConsentOptions,
        #[command(flatten)]
        addresses: AddressArgs,
    },
    /// Before a rescue: protect this host's volumes and images from pruning, and leave its swarm
    Leave {
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// After a rescue: stop protecting this host's volumes and images from pruning
    Release {
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub struct SshOptions {
    /// The command that reaches another host as root, with {address} or {name} in the place of the host. For
    /// example: 'ssh admin@{name} sudo' [default: ssh root@{address}]
    #[expect(rustdoc::broken_intra_doc_links, reason = "the comment is the help text")]
    #[arg(long, value_name = "COMMAND")]
    pub ssh: Option<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub struct SourceOptions {
    /// Read the unlock key of a swarm with autolock from this file, instead of from standard input
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Also include the last changes, which a majority of the old managers may not have confirmed
    #[arg(long)]
    pub with_unconfirmed: bool,
    /// Who may connect to published ports, required for UNRESOLVED services: `all`, or networks separated
    /// by commas. Can be repeated
    #[arg(long, value_name = "[SERVICE=]NETWORKS")]
    pub allow: Vec<AllowRule>,
    /// Let these services leave their local volumes when their node fails, as in Docker Swarm. They then start
    /// with empty or stale volumes
    #[arg(long, value_name = "SERVICES", value_delimiter = ',')]
    pub no_affinity: Vec<String>,
}

impl SourceOptions {
    /// Returns options that include the swarm's last change, even if it is not known to be committed. The old
    /// manager would also apply that change when it restarts.
    pub fn newest(key_file: Option<PathBuf>) -> SourceOptions {
        SourceOptions {
            key_file,
            with_unconfirmed: true,
            allow: Vec::new(),
            no_affinity: Vec::new(),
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
