//! The agent's task that owns this host's table of forwarded ports. It receives new tables through a
//! root-only socket, and keeps the rules installed. A request is one line of JSON: a table, or `null` to
//! remove the table. The response is one line, too.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use skep_common::{chain, json_lines};
use skep_network::Driver;
use skep_network::port_forwarding::core::host::HostTable;
use skep_network::port_forwarding::io::file::PortForwardingFile;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{Instant, sleep, timeout};

use super::forwarder::{self, PortForwarder};

/// The interval between two rounds of health checks.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(400);
/// How often rules that another program has removed are restored.
const REPAIR_INTERVAL: Duration = Duration::from_secs(2);
/// How long a client may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The warnings about the table that is now in force, or an error.
pub type Reply = Result<Vec<String>, String>;

pub struct Server {
    state_dir: PathBuf,
    driver: Driver,
    /// `None` while this host takes part in no migration.
    forwarder: Option<PortForwarder>,
    repair_due: Instant,
    /// The error of the last round, stored so that it is logged only once.
    last_error: Option<String>,
}

/// Serves requests, and keeps the forwarding rules installed. Never returns. The rules stay in force if this
/// async task is dropped.
pub async fn serve(listener: UnixListener, state_dir: PathBuf, driver: Driver) {
    let stored = PortForwardingFile::new(&state_dir).load().unwrap_or_else(|error| {
        tracing::error!(error = %chain(&error), "no ports are forwarded: run `skep migrate status` where the move was started");
        None
    });
    let mut server = Server {
        state_dir,
        driver,
        forwarder: stored.map(PortForwarder::new),
        repair_due: Instant::now(),
        last_error: None,
    };
    loop {
        let failure = server.run_round().await.err().map(|error| format!("{error:#}"));
        if let Some(causes) = failure.as_ref().filter(|_| failure != server.last_error) {
            tracing::warn!(error = %causes, "forward ports to other hosts");
        }
        server.last_error = failure;
        tokio::select! {
            () = sleep(HEALTH_CHECK_INTERVAL), if server.forwarder.is_some() => {}
            accepted = listener.accept() => {
                let handled = async { server.handle_connection(accepted?.0).await };
                if let Err(error) = handled.await {
                    tracing::warn!(error = format!("{error:#}"), "receive a table of forwarded ports");
                    sleep(HEALTH_CHECK_INTERVAL).await;
                }
            }
        }
    }
}

impl Server {
    async fn run_round(&mut self) -> anyhow::Result<()> {
        let Some(forwarder) = &mut self.forwarder else {
            return Ok(());
        };
        let mut repaired = Ok(());
        if self.repair_due <= Instant::now() {
            repaired = forwarder.repair().await;
            self.repair_due = Instant::now() + REPAIR_INTERVAL;
        }
        forwarder.refresh_targets().await.and(repaired)
    }

    async fn handle_connection(&mut self, mut stream: UnixStream) -> anyhow::Result<()> {
        let line = timeout(REQUEST_TIMEOUT, json_lines::Reader::new(&mut stream).read_line()).await??;
        let changed = match json_lines::parse(&line) {
            Ok(host) => self.update(host).await,
            Err(error) => Err(error).context("read the table of forwarded ports"),
        };
        let reply: Reply = changed.map_err(|error| format!("{error:#}"));
        Ok(json_lines::write(&mut stream, &reply).await?)
    }

    /// Sets or removes the port forwarding table. If a table was stored but its rules could not be installed,
    /// the server tries again later.
    async fn update(&mut self, host: Option<HostTable>) -> anyhow::Result<Vec<String>> {
        match host {
            Some(host) => self.install(host).await?,
            None => {
                self.forwarder = None;
                forwarder::remove(&self.state_dir).await?;
            }
        }
        // Update the data plane too, because it depends on the stored table.
        self.driver.apply_if_running().await?;
        Ok(self
            .forwarder
            .as_ref()
            .map(PortForwarder::warnings)
            .unwrap_or_default())
    }

    async fn install(&mut self, host: HostTable) -> anyhow::Result<()> {
        host.table.check(host.own)?;
        PortForwardingFile::new(&self.state_dir).save(&host)?;
        match &mut self.forwarder {
            Some(current) if current.has_same_hosts(&host) => current.set_table(host),
            other => {
                *other = Some(PortForwarder::new(host));
                forwarder::remove_rules().await?;
            }
        }
        self.repair_due = Instant::now();
        self.run_round().await
    }
}
