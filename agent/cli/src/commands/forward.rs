//! `skep forward`: listens on local ports and forwards each connection to a task. `control/src/api/forward.rs` chooses the task and
//! connects to it.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use skep_client::{escape, upgrade};
use skep_common::accept;
use skep_common::limiter::{Limits, Places};
use skep_host::{say, say_error};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Max connections being opened concurrently. The leader queues 16 messages per node, and each connect takes one.
const OPENINGS: usize = 6;
/// Limits the open connections per port. Each uses two of the usual 1024 file descriptors. A client never evicts its own connections, because they may be a database pool.
const CONNECTIONS: Limits = Limits {
    in_all: 480,
    of_one: 400,
    grace: Duration::MAX,
};

#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// A service, or one of its tasks such as web.3
    pub target: String,
    /// Local port and port of the task, e.g. 8080:80. With one number, both are the same
    #[arg(required = true, value_name = "PORT[:PORT]", value_parser = ports)]
    pub ports: Vec<Ports>,
    /// Local address to listen on
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    pub address: IpAddr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    /// 0 picks any free port.
    here: u16,
    there: u16,
}

fn ports(text: &str) -> Result<Ports, String> {
    let (here, there) = text.split_once(':').unwrap_or((text, text));
    let there = there.parse().ok().filter(|port| *port != 0);
    match (here.parse(), there) {
        (Ok(here), Some(there)) => Ok(Ports { here, there }),
        _ => Err("expected two ports such as 8080:80, or one".to_string()),
    }
}

/// Runs until it is interrupted.
///
/// # Errors
/// A local port is in use, or the first connection to a task fails.
pub async fn run(options: Options) -> anyhow::Result<()> {
    let mut open = Vec::new();
    for ports in &options.ports {
        let listener = TcpListener::bind((options.address, ports.here)).await;
        let listener = listener.with_context(|| format!("listen on port {} of this machine", ports.here))?;
        let page = format!("/skep/forward/{}?port={}", escape(&options.target), ports.there);
        // Connect once now, so that a mistyped name fails immediately rather than at the first connection.
        let (task, _) = upgrade(&page).await?;
        say!(
            "{} leads to port {} of {task}",
            listener.local_addr()?,
            ports.there
        );
        open.push((listener, page));
    }
    let start = |(listener, page)| tokio::spawn(serve(listener, page));
    let serving: Vec<_> = open.into_iter().map(start).collect();
    for one in serving {
        one.await?;
    }
    Ok(())
}

async fn serve(listener: TcpListener, page: String) -> Infallible {
    let (openings, places) = (Arc::new(Semaphore::new(OPENINGS)), Places::new(CONNECTIONS));
    let talk = |stream, client| {
        let (page, openings, place) = (page.clone(), Arc::clone(&openings), places.take(client));
        async move {
            match place.hold(join(stream, &page, &openings)).await {
                Some(Ok(())) => {}
                Some(Err(error)) => say_error!("{error:#}"),
                None => say_error!("a connection of {client} was closed, because there are too many"),
            }
        }
    };
    accept(&listener, &mut JoinSet::new(), talk).await
}

async fn join(mut client: TcpStream, page: &str, openings: &Semaphore) -> anyhow::Result<()> {
    let turn = openings.acquire().await?;
    let (task, mut connection) = upgrade(page).await?;
    drop(turn);
    let copied = copy_bidirectional(&mut client, &mut connection).await;
    copied.with_context(|| format!("a connection to {task} broke"))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_one_or_two() {
        let both = |here, there| Ok(Ports { here, there });
        assert_eq!(ports("8080:80"), both(8080, 80));
        assert_eq!(ports("80"), both(80, 80));
        assert_eq!(ports("0:80"), both(0, 80));
        for wrong in ["", "0", "80:0", "80:", "a:80", "1:2:3", "99999"] {
            assert!(ports(wrong).is_err(), "{wrong}");
        }
    }
}
