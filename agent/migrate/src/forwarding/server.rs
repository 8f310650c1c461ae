//! The agent's task that owns this host's table of forwarded ports. It receives new tables through a root-only socket, and keeps the rules installed. A request is one line of JSON: a table, or `null` to remove the table. The response is one line, too.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow};
use skep_common::{chain, json_lines};
use skep_network::Driver;
use skep_network::core::forwarding::host::HostTable;
use skep_network::io::forwarding_file::PassingFile;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{Instant, sleep, timeout};

use super::kernel::{self, Kernel};

/// The pause between two rounds of tests.
const TEST_PAUSE: Duration = Duration::from_millis(400);
/// How often rules that another program has removed are restored.
const REPAIR: Duration = Duration::from_secs(2);
/// How long a client may take to send its request.
const REQUEST: Duration = Duration::from_secs(5);

/// The warnings about the table that is now in force, or an error.
pub type Reply = Result<Vec<String>, String>;

pub struct Server {
    state_dir: PathBuf,
    driver: Driver,
    /// `None` while this host takes part in no migration.
    kernel: Option<Kernel>,
    repair_due: Instant,
    /// The error of the last round, stored so that it is logged only once.
    failure: Option<String>,
}

/// Never returns. The rules stay in force when the task ends.
pub async fn serve(listener: UnixListener, state_dir: PathBuf, driver: Driver) {
    let stored = PassingFile::new(&state_dir).load().unwrap_or_else(|error| {
        tracing::error!(error = %chain(&error), "no ports are passed on: run `skep migrate status` where the move was started");
        None
    });
    let mut server = Server {
        state_dir,
        driver,
        kernel: stored.map(Kernel::new),
        repair_due: Instant::now(),
        failure: None,
    };
    loop {
        let failure = server.round().await.err().map(|error| format!("{error:#}"));
        if let Some(causes) = failure.as_ref().filter(|_| failure != server.failure) {
            tracing::warn!(error = %causes, "pass ports on to other hosts");
        }
        server.failure = failure;
        tokio::select! {
            () = sleep(TEST_PAUSE), if server.kernel.is_some() => {}
            accepted = listener.accept() => {
                let answered = async { server.answer(accepted?.0).await };
                if let Err(error) = answered.await {
                    tracing::warn!(error = format!("{error:#}"), "take a table of passed ports");
                    sleep(TEST_PAUSE).await;
                }
            }
        }
    }
}

impl Server {
    async fn round(&mut self) -> anyhow::Result<()> {
        let Some(kernel) = &mut self.kernel else {
            return Ok(());
        };
        let mut repaired = Ok(());
        if self.repair_due <= Instant::now() {
            repaired = kernel.repair().await;
            self.repair_due = Instant::now() + REPAIR;
        }
        kernel.follow_targets().await.and(repaired)
    }

    async fn answer(&mut self, mut stream: UnixStream) -> anyhow::Result<()> {
        let line = timeout(REQUEST, json_lines::Reader::new(&mut stream).read_line()).await??;
        let changed = match json_lines::parse(&line) {
            Ok(host) => self.change(host).await,
            Err(error) => Err(error).context("read the table of passed ports"),
        };
        let reply: Reply = changed.map_err(|error| format!("{error:#}"));
        Ok(json_lines::write(&mut stream, &reply).await?)
    }

    /// Sets or removes the table. A table that was stored but could not be applied is retried in later rounds.
    async fn change(&mut self, host: Option<HostTable>) -> anyhow::Result<Vec<String>> {
        match host {
            Some(host) => self.adopt(host).await?,
            None => {
                self.kernel = None;
                kernel::remove(&self.state_dir).await?;
            }
        }
        // The data plane reads the stored table.
        self.driver.apply_if_running().await?;
        Ok(self.kernel.as_ref().map(Kernel::warnings).unwrap_or_default())
    }

    async fn adopt(&mut self, host: HostTable) -> anyhow::Result<()> {
        host.table.check(host.own).map_err(|reason| anyhow!(reason))?;
        PassingFile::new(&self.state_dir).save(&host)?;
        match &mut self.kernel {
            Some(kernel) if kernel.has_hosts_of(&host) => kernel.change(host),
            other => {
                *other = Some(Kernel::new(host));
                kernel::remove_rules().await?;
            }
        }
        self.repair_due = Instant::now();
        self.round().await
    }
}
