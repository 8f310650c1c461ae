//! `skep forward`: listens on local ports and forwards each connection to a task.
//! `control/api/src/port_forward.rs` chooses the task and connects to it.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use skep_client::{escape, upgrade};
use skep_common::accept;
use skep_common::limiter::{FairLimiter, Limits};
use skep_host::{say, say_error};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::service_lookup::with_suggestion;

/// The max number of connections that are being opened at the same time. The leader's queue for each node
/// holds 16 messages, and each connection attempt takes up one.
const MAX_CONCURRENT_CONNECTS: usize = 6;
/// The limits on open connections per local port. Each connection uses two file descriptors, and a process
/// can usually open only 1024. A client's new connections never evict its old ones, because the old ones may
/// belong to a database's connection pool.
const CONNECTION_LIMITS: Limits = Limits {
    max_total: 480,
    max_per_client: 400,
    grace: Duration::MAX,
};

#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// A service, or one of its tasks such as web.3
    pub target: String,
    /// Local port and port of the task, e.g. 8080:80. With one number, both are the same
    #[arg(required = true, value_name = "PORT[:PORT]", value_parser = parse_port_mapping)]
    pub ports: Vec<PortMapping>,
    /// Local address to listen on
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    pub address: IpAddr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortMapping {
    /// The local port. 0 picks any free port.
    local: u16,
    remote: u16,
}

fn parse_port_mapping(text: &str) -> Result<PortMapping, &'static str> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    let remote = remote.parse().ok().filter(|port| *port != 0);
    match (local.parse(), remote) {
        (Ok(local), Some(remote)) => Ok(PortMapping { local, remote }),
        _ => Err("expected two ports such as 8080:80, or one"),
    }
}

/// Runs until it is interrupted.
///
/// # Errors
/// A local port is in use, or the first connection to a task fails.
pub async fn run(options: Options) -> anyhow::Result<()> {
    let mut open = Vec::new();
    for ports in &options.ports {
        let listener = TcpListener::bind((options.address, ports.local)).await;
        let listener = listener.with_context(|| format!("listen on port {} of this machine", ports.local))?;
        let endpoint = format!("/skep/forward/{}?port={}", escape(&options.target), ports.remote);
        // Connect once now, so that a mistyped name fails immediately rather than at the first connection.
        let (task, _) = with_suggestion(&options.target, upgrade(&endpoint).await).await?;
        say!(
            "{} leads to port {} of {task}",
            listener.local_addr()?,
            ports.remote
        );
        open.push((listener, endpoint));
    }
    let mut serving: JoinSet<!> = open
        .into_iter()
        .map(|(listener, endpoint)| serve(listener, endpoint))
        .collect();
    // A task ends only if it panics.
    serving.join_next().await.transpose()?;
    Ok(())
}

async fn serve(listener: TcpListener, endpoint: String) -> ! {
    let connect_permits = Arc::new(Semaphore::new(MAX_CONCURRENT_CONNECTS));
    let slots = FairLimiter::new(CONNECTION_LIMITS);
    let handle = |stream, client| {
        let endpoint = endpoint.clone();
        let connect_permits = Arc::clone(&connect_permits);
        let slot = slots.acquire(client);
        async move {
            match slot
                .run_until_evicted(proxy_connection(stream, &endpoint, &connect_permits))
                .await
            {
                Some(Ok(())) => {}
                Some(Err(error)) => say_error!("{error:#}"),
                None => say_error!("a connection of {client} was closed, because there are too many"),
            }
        }
    };
    accept(&listener, &mut JoinSet::new(), handle).await
}

async fn proxy_connection(
    mut client: TcpStream,
    endpoint: &str,
    connect_permits: &Semaphore,
) -> anyhow::Result<()> {
    let permit = connect_permits.acquire().await?;
    let (task, mut connection) = upgrade(endpoint).await?;
    drop(permit);
    let copied = copy_bidirectional(&mut client, &mut connection).await;
    copied.with_context(|| format!("a connection to {task} broke"))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_port_mappings() {
        let both = |here, there| {
            Ok(PortMapping {
                local: here,
                remote: there,
            })
        };
        assert_eq!(parse_port_mapping("8080:80"), both(8080, 80));
        assert_eq!(parse_port_mapping("80"), both(80, 80));
        assert_eq!(parse_port_mapping("0:80"), both(0, 80));
        for wrong in ["", "0", "80:0", "80:", "a:80", "1:2:3", "99999"] {
            assert!(parse_port_mapping(wrong).is_err(), "{wrong}");
        }
    }
}
