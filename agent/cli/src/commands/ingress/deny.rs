//! `skep ingress deny`: bans clients from all published ports, and lists and removes the bans.

use std::path::PathBuf;

use anyhow::{Context, anyhow, ensure};
use clap::{ArgGroup, Args, Subcommand};
use skep_client::output::Output;
use skep_common::text_file;
use skep_host::say;
use skep_model::api::ingress::{AddBans, BanInfo, DenyListUpdated, RemoveBans};
use skep_orchestrator::network::deny_list::{self, MAX_BANS};

use crate::commands::json;
use crate::commands::tables::{relative_time, render_table};

const ENDPOINT: &str = "/skep/ingress/deny";

#[derive(Debug, Args)]
pub struct Clients {
    /// Addresses or networks of clients, e.g. 203.0.113.7 2001:db8::/32
    #[arg(value_name = "ADDRESS|CIDR")]
    networks: Vec<String>,
    /// Read one address or network per line from a file, or from standard input with '-'
    #[arg(long)]
    file: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub enum DenyCommand {
    /// Ban clients
    #[command(arg_required_else_help = true)]
    Add {
        #[command(flatten)]
        clients: Clients,
        /// How long the ban lasts, e.g. 10m, 1h or 7d. Without it, the ban is permanent
        #[arg(long = "for", value_name = "DURATION")]
        duration: Option<String>,
    },
    /// List the bans
    Ls {
        /// Show only the bans that cover this client
        #[arg(value_name = "ADDRESS")]
        client: Option<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Remove bans
    #[command(group(ArgGroup::new("bans").args(["networks", "file", "all"]).required(true).multiple(true)))]
    Rm {
        #[command(flatten)]
        clients: Clients,
        /// Remove all bans
        #[arg(long, conflicts_with_all = ["networks", "file"])]
        all: bool,
        /// Ignore entries that are not in the list
        #[arg(short, long)]
        force: bool,
    },
}

pub async fn run(command: DenyCommand) -> anyhow::Result<()> {
    let response: DenyListUpdated = match command {
        DenyCommand::Add { clients, duration } => {
            let request = AddBans {
                networks: clients.read()?,
                duration,
            };
            skep_client::post(ENDPOINT, &request).await?
        }
        DenyCommand::Rm { clients, all, force } => {
            let networks = if all { Vec::new() } else { clients.read()? };
            let request = RemoveBans { networks, all, force };
            skep_client::post(&format!("{ENDPOINT}/remove"), &request).await?
        }
        DenyCommand::Ls { client, output } => {
            let client = skep_client::escape(&client.unwrap_or_default());
            let bans: Vec<BanInfo> = skep_client::get(&format!("{ENDPOINT}?client={client}")).await?;
            let document: Vec<json::Ban> = json::list(&bans);
            return output.format.print(document, || table(bans));
        }
    };
    for warning in response.warnings {
        say!("warning: {warning}");
    }
    say!("entries in the deny list: {}", response.total);
    Ok(())
}

impl Clients {
    /// Returns the networks from the arguments and the file. Fails if there are none.
    fn read(self) -> anyhow::Result<Vec<String>> {
        let mut networks = self.networks;
        if let Some(path) = self.file {
            let text = text_file::read_or_stdin(&path);
            let entries = parse_file(&text.with_context(|| format!("read {}", path.display()))?);
            networks.extend(entries.with_context(|| path.display().to_string())?);
        }
        let count = networks.len();
        ensure!(count > 0, "no address or network was given");
        ensure!(
            count <= MAX_BANS,
            "{count} entries are too many, the limit is {MAX_BANS}"
        );
        Ok(networks)
    }
}

/// Returns the entries of a file. Comments start with `#` or `;`, as in the lists of FireHOL and Spamhaus.
fn parse_file(text: &str) -> anyhow::Result<Vec<String>> {
    let mut entries = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let entry = line.split(['#', ';']).next().unwrap_or_default().trim();
        if !entry.is_empty() {
            deny_list::parse(entry).map_err(|reason| anyhow!("line {number}: {reason}"))?;
            entries.push(entry.to_string());
        }
    }
    Ok(entries)
}

fn table(bans: Vec<BanInfo>) -> String {
    let rows = bans.into_iter();
    let rows = rows.map(|ban| {
        [
            ban.network,
            ban.expires_at
                .as_deref()
                .map_or("never".to_string(), relative_time),
        ]
    });
    render_table(&["NETWORK", "EXPIRES"], rows).unwrap_or_else(|| "no bans".to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_allows_comments_and_reports_error_line() {
        let text = "# list\n\n192.0.2.0/24 ; SBL1\r\n  2001:db8::1\n";
        assert_eq!(parse_file(text).unwrap(), ["192.0.2.0/24", "2001:db8::1"]);
        let error = parse_file(&format!("{text}192.0.2.256")).unwrap_err();
        assert!(error.to_string().starts_with("line 5: '192.0.2.256'"), "{error}");
    }

    #[test]
    fn the_file_is_read_as_people_save_it() {
        for file in skep_saved_files::saved_files("192.0.2.0/24\n2001:db8::1\n", Some("#")).unwrap() {
            let clients = Clients {
                networks: Vec::new(),
                file: Some(file.to_path_buf()),
            };
            assert_eq!(
                clients.read().unwrap(),
                ["192.0.2.0/24", "2001:db8::1"],
                "{file:?}"
            );
        }
    }
}
