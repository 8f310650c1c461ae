//! The first calls of a joining node, with their timeouts and errors such as "remote CA does not match
//! fingerprint". The other steps of a join are in `join.rs`.
//!
//! The node fetches the root certificate from an unverified server, and checks that certificate against the
//! join token. Only then does the node send the token and request its own certificate. For that call, TLS
//! trusts only this root.

use std::sync::Arc;
use std::time::Duration;

use tonic::Code;
use tonic::transport::Channel;

use super::error::JoinError;
use crate::ca::token;
use crate::clock::Clock;
use crate::rpc::channel::{ANY_MANAGER, Dialer, Trust, call_with_timeout, describe_status};
use crate::rpc::tls::{self, TlsError};
use crate::rpc::wire::ca_client::CaClient;
use crate::rpc::wire::{IssueRequest, IssueResponse};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

fn client(trust: Trust, address: &str) -> Result<CaClient<Channel>, JoinError> {
    let channel = Dialer::new(trust, Arc::default()).channel(address, ANY_MANAGER);
    channel
        .map(CaClient::new)
        .map_err(|error| unreachable(address, &error.to_string()))
}

fn refused(error: TlsError) -> JoinError {
    JoinError::Refused(error.to_string())
}

fn unreachable(address: &str, reason: &str) -> JoinError {
    JoinError::Unreachable {
        last: format!("{address}: {reason}"),
    }
}

/// Fetches the root certificate (PEM) from `host:port` and checks that it is the one the token names.
pub async fn fetch_root(address: &str, join_token: &str) -> Result<String, JoinError> {
    let digest = token::parse(join_token).map_err(|_| JoinError::InvalidToken)?;
    let config = Arc::new(tls::unverified_config().map_err(refused)?);
    let mut client = client(Trust::Unverified(config), address)?;
    let root_pem = match call_with_timeout(CALL_TIMEOUT, (), |request| client.get_root(request)).await {
        Ok(reply) => reply.root_pem,
        // The server speaks gRPC, but lacks Skep's CA service.
        Err(status) if status.code() == Code::Unimplemented => {
            return Err(JoinError::Refused(format!(
                "{address} is a manager of Docker's own Swarm mode, not of Skep: docs/guides/migrate-from-swarm.md explains how to move a swarm"
            )));
        }
        Err(status) => return Err(unreachable(address, &describe_status(&status))),
    };
    if token::root_digest(&root_pem) != digest {
        return Err(JoinError::Fingerprint {
            expected: hex::encode(digest),
        });
    }
    Ok(root_pem)
}

/// Sends the token and a certificate request to a manager. The manager's certificate must be signed by
/// `root_pem`.
pub async fn issue(
    address: &str,
    root_pem: &str,
    request: IssueRequest,
    clock: &Clock,
) -> Result<IssueResponse, JoinError> {
    let config = Arc::new(tls::pinned_config(root_pem).map_err(refused)?);
    let mut client = client(Trust::Pinned(config, clock.clone()), address)?;
    let reply = call_with_timeout(CALL_TIMEOUT, request, |request| client.issue(request)).await;
    reply.map_err(|status| match (status.code(), status.message()) {
        (_, text) if text == JoinError::InvalidToken.to_string() => JoinError::InvalidToken,
        (Code::InvalidArgument | Code::FailedPrecondition, text) => JoinError::Refused(text.to_string()),
        _ => unreachable(address, &describe_status(&status)),
    })
}
