//! Sends a change of a TXT record to the domain's provider: Cloudflare, an RFC 2136 server, or a program.

use std::io;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use skep_common::hook;
use tokio::time::timeout;

use super::cloudflare::{Cloudflare, CloudflareError};
use super::rfc2136::{self, UpdateError};
use crate::core::dns_challenge::Provider;
use crate::core::dns_record::{DnsRecord, Operation};
use crate::core::order_progress::PROGRAM_OUTPUT;

const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_MESSAGE_CHARS: usize = 300;

#[derive(Debug, thiserror::Error)]
#[error("{verb} the TXT record {name} through {provider}")]
pub struct ProviderError {
    verb: &'static str,
    name: String,
    provider: String,
    source: Box<Cause>,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error(transparent)]
    Cloudflare(#[from] CloudflareError),
    #[error(transparent)]
    Update(#[from] UpdateError),
    #[error("the leader cannot run it, and it must exist on every manager")]
    Run(#[source] io::Error),
    #[error("{command} failed ({status}){printed}")]
    Exit {
        command: &'static str,
        status: ExitStatus,
        printed: String,
    },
    #[error("timed out after {} s", TIMEOUT.as_secs())]
    Timeout,
}

/// Adds or removes a TXT record. `now` is in Unix seconds. After an error, the provider may still have made
/// the change.
pub async fn apply(
    provider: &Provider,
    operation: Operation,
    record: &DnsRecord,
    now: i64,
) -> Result<(), ProviderError> {
    let result = timeout(TIMEOUT, call(provider, operation, record, now)).await;
    result
        .unwrap_or(Err(Cause::Timeout))
        .map_err(|source| ProviderError {
            verb: match operation {
                Operation::Add => "add",
                Operation::Remove => "remove",
            },
            name: record.name.clone(),
            provider: provider.to_string(),
            source: Box::new(source),
        })
}

async fn call(provider: &Provider, operation: Operation, record: &DnsRecord, now: i64) -> Result<(), Cause> {
    match provider {
        Provider::Cloudflare { api_url, token } => {
            Cloudflare::new(api_url, token)?.apply(operation, record).await?
        }
        Provider::Rfc2136 { server, key } => rfc2136::apply(server, key, operation, record, now).await?,
        Provider::Program { path } => run_program(path, operation, record).await?,
    }
    Ok(())
}

/// Passes the same arguments as lego's provider `exec`. The name ends with a dot.
async fn run_program(path: &Path, operation: Operation, record: &DnsRecord) -> Result<(), Cause> {
    let command = match operation {
        Operation::Add => "present",
        Operation::Remove => "cleanup",
    };
    let name = format!("{}.", record.name);
    let output = hook::run(path, &[command, &name, &record.value]).await;
    let output = output.map_err(Cause::Run)?;
    if output.status.success() {
        return Ok(());
    }
    let mut printed = hook::last_line(&output.stderr, MAX_MESSAGE_CHARS);
    if !printed.is_empty() {
        printed.insert_str(0, PROGRAM_OUTPUT);
    }
    Err(Cause::Exit {
        command,
        status: output.status,
        printed,
    })
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::core::order_progress::Progress;
    use crate::error_format::chain;

    async fn error_of(provider: Provider) -> String {
        let record = DnsRecord {
            name: "_acme-challenge.example.com".into(),
            ..DnsRecord::default()
        };
        chain(&apply(&provider, Operation::Add, &record, 0).await.unwrap_err())
    }

    #[tokio::test]
    async fn error_includes_program_name() {
        let program = |path: &str| Provider::Program { path: path.into() };
        assert_eq!(
            error_of(program("/bin/false")).await,
            "add the TXT record _acme-challenge.example.com through program /bin/false: present failed (exit status: 1)"
        );
        let error = error_of(program("/nonexistent")).await;
        assert!(error.contains("it must exist on every manager"), "{error}");
    }

    #[tokio::test]
    async fn the_public_error_omits_the_output_of_a_program() {
        let error = error_of(Provider::Program {
            path: "/bin/cat".into(),
        })
        .await;
        assert!(error.contains(PROGRAM_OUTPUT), "{error}");
        let progress = Progress::new("https://ca").failed(&error, 0, None);
        assert!(
            progress
                .public_error()
                .ends_with("present failed (exit status: 1)")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_provider_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let provider = Provider::Cloudflare {
            api_url: format!("http://{}", listener.local_addr().unwrap()),
            token: "token".into(),
        };
        let error = error_of(provider).await;
        assert!(error.ends_with("Cloudflare: timed out after 60 s"), "{error}");
    }
}
