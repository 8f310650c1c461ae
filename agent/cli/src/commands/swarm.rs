//! `skep swarm` turns the swarm's switches on and off, such as `encrypt-all`. `skep net rekey` replaces the
//! WireGuard keys, and waits a limited time until every node uses them. The commands for join tokens are in
//! `join_token.rs`.

use std::time::Duration;

use anyhow::bail;
use clap::Subcommand;
use skep_client::output::{Format, Output};
use skep_host::{say, say_error};
use skep_model::api::cleanup::Switch;
use skep_model::api::net::{Encryption, RekeyResponse, SetEncryption, Tunnel};

use super::join_token::{self, TokenCommand};
use super::json;
use super::{restore, tables};

/// How long other nodes may take to learn a new key. Nodes that are down are not waited for.
const REKEY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub enum SwarmCommand {
    /// Encrypt all overlay networks, not only those created with --opt encrypted
    EncryptAll {
        #[command(subcommand)]
        command: EncryptCommand,
    },
    /// Remove old images that Skep has pulled, when a node's disk is 85 % full
    ImageCleanup {
        #[command(subcommand)]
        command: SwitchCommand,
    },
    /// Limit the log of each new task to three files of 100 MB, unless it has a limit
    LogRotation {
        #[command(subcommand)]
        command: SwitchCommand,
    },
    /// Set a manager's new address on this node, after addresses have changed or a backup was restored
    Reconnect {
        /// The manager's address, with its port if that is not 2377
        manager: String,
        #[command(flatten)]
        addresses: skep_client::restore::AddressArgs,
    },
    /// Manage join tokens that are limited by number of uses, by time, or both
    Token {
        #[command(subcommand)]
        command: TokenCommand,
    },
}

#[derive(Debug, Subcommand)]
pub enum EncryptCommand {
    /// Encrypt every network, and the routing mesh
    On,
    /// Encrypt only networks created with --opt encrypted
    Off {
        /// Accept unencrypted traffic between public addresses, and stop warning about it
        #[arg(long)]
        allow_public: bool,
    },
    /// Show which networks are encrypted
    Status(Output),
}

#[derive(Debug, Subcommand)]
pub enum SwitchCommand {
    /// Turn it on for all nodes
    On,
    /// Turn it off for all nodes
    Off,
    /// Show whether it is on
    Status(Output),
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request.
pub async fn run(command: SwarmCommand) -> anyhow::Result<()> {
    match command {
        SwarmCommand::EncryptAll { command } => encrypt(command).await,
        SwarmCommand::ImageCleanup { command } => switch("images", "image cleanup", command).await,
        SwarmCommand::LogRotation { command } => switch("logs", "log rotation", command).await,
        SwarmCommand::Reconnect { manager, addresses } => restore::reconnect(manager, addresses).await,
        SwarmCommand::Token { command } => join_token::run(command).await,
    }
}

async fn switch(name: &str, title: &str, command: SwitchCommand) -> anyhow::Result<()> {
    let endpoint = format!("/skep/swarm/cleanup/{name}");
    let (format, switch): (Format, Switch) = match command {
        SwitchCommand::Status(output) => (output.format, skep_client::get(&endpoint).await?),
        _ => {
            let on = matches!(command, SwitchCommand::On);
            (Format::Table, skep_client::post(&endpoint, &Switch { on }).await?)
        }
    };
    format.print(json::Switch { on: switch.on }, || {
        format!("{title} is {}", if switch.on { "on" } else { "off" })
    })
}

async fn encrypt(command: EncryptCommand) -> anyhow::Result<()> {
    let endpoint = "/skep/swarm/encrypt";
    let (always, allow_public) = match command {
        EncryptCommand::On => (true, false),
        EncryptCommand::Off { allow_public } => (false, allow_public),
        EncryptCommand::Status(output) => {
            let status: Encryption = skep_client::get(endpoint).await?;
            return output
                .format
                .print(json::Encryption::from(&status), || format_encryption(&status));
        }
    };
    let response = skep_client::post(endpoint, &SetEncryption { always, allow_public }).await?;
    if always {
        say_error!("nodes now reach each other by UDP 7947 and 7948, which must be open between them");
    }
    say!("{}", format_encryption(&response));
    Ok(())
}

fn format_encryption(response: &Encryption) -> String {
    let text = tables::encryption(response);
    match response.allow_public {
        true => format!("{text}\nunencrypted traffic between public addresses is accepted"),
        false => text,
    }
}

/// Starts a key rotation, and waits until the old key is gone.
///
/// # Errors
/// No key is in use, or other nodes do not adopt the new one.
pub async fn rekey() -> anyhow::Result<()> {
    let response: RekeyResponse = skep_client::post_empty("/skep/net/rekey").await?;
    if response.started {
        say_error!(
            "new keys were generated; the old ones are removed when every node uses the new ones, in about ten seconds"
        );
    } else {
        say_error!("a key rotation is already in progress; waiting until it ends");
    }
    let replaced = async {
        while skep_client::get::<Tunnel>("/skep/net/tunnel").await?.keys.len() > 1 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        anyhow::Ok(())
    };
    match tokio::time::timeout(REKEY_TIMEOUT, replaced).await {
        Ok(replaced) => replaced?,
        Err(_) => bail!(
            "the old key is still in use: a live node does not have the new one yet (skep net tunnel shows both)"
        ),
    }
    say!("this node's WireGuard keys are new");
    Ok(())
}
