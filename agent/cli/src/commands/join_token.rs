//! `skep swarm token`: creates, lists and revokes join tokens that expire (`--expires`) or work for a limited
//! number of nodes (`--uses`). `control/api/src/join_tokens.rs` validates the values.

use clap::Subcommand;
use serde::de::IgnoredAny;
use skep_client::escape;
use skep_client::output::Output;
use skep_host::say;
use skep_model::api::tokens::{CreateToken, TokenCreated, TokenInfo};

use super::json;
use super::tables;

const ENDPOINT: &str = "/skep/swarm/tokens";

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a join token
    Create {
        /// The role of the nodes that join with it
        #[arg(value_parser = ["worker", "manager"])]
        role: String,
        #[command(flatten)]
        limits: Limits,
    },
    /// List the tokens that are valid
    Ls(Output),
    /// Revoke tokens; nodes that joined with them stay
    Rm {
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
}

#[derive(Debug, clap::Args)]
pub struct Limits {
    /// How many nodes may join with it [default: any number]
    #[arg(long, value_name = "NUMBER")]
    uses: Option<u32>,
    /// Time until it expires, such as 90m or 7d [default: never]
    #[arg(long, value_name = "DURATION")]
    expires: Option<String>,
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request.
pub async fn run(command: TokenCommand) -> anyhow::Result<()> {
    match command {
        TokenCommand::Create { role, limits } => create(&role, limits).await,
        TokenCommand::Ls(output) => {
            let tokens: Vec<TokenInfo> = skep_client::get(ENDPOINT).await?;
            let document: Vec<json::JoinToken> = json::list(&tokens);
            output.format.print(document, || tables::join_tokens(&tokens))
        }
        TokenCommand::Rm { ids } => {
            for id in ids {
                skep_client::delete::<IgnoredAny>(&format!("{ENDPOINT}/{}", escape(&id))).await?;
                say!("{id}");
            }
            Ok(())
        }
    }
}

async fn create(role: &str, limits: Limits) -> anyhow::Result<()> {
    let body = CreateToken {
        role: role.to_string(),
        uses: limits.uses,
        expires: limits.expires,
    };
    let created = skep_client::post(ENDPOINT, &body).await?;
    say!("{}", instructions(role, &created));
    Ok(())
}

/// Formats the instructions for joining with a new token, in the wording of `docker swarm join-token`.
fn instructions(role: &str, created: &TokenCreated) -> String {
    format!(
        "To add a {role} to this swarm, run the following command:\n\n    docker swarm join --token {} {}\n",
        created.token,
        created.address.as_deref().unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use crate::commands::from_json;
    use serde_json::json;

    use super::*;

    #[test]
    fn join_command_can_be_copied() {
        let created = json!({"id": "t", "token": "SWMTKN-1-a-b", "address": "192.0.2.1:2377"});
        assert!(
            instructions("worker", &from_json(created))
                .contains("\n    docker swarm join --token SWMTKN-1-a-b 192.0.2.1:2377\n")
        );
    }
}
