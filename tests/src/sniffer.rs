//! Checks whether a network is encrypted. Captures on the test cluster's switch, and counts the packets in
//! which the test server's response is readable. The capturing program is in `tests/testbox/src/sniffer.rs`.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::client::{Background, Client};
use crate::cluster::Cluster;
use crate::namespaces::Namespaces;

/// Text that appears in every response of the test server, and nowhere else.
const MARKER: &str = "\"client_port\"";

/// The counts of a capture.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct CaptureStats {
    /// Frames of any kind.
    pub frames: u64,
    /// Frames in which the marker is readable, with any encapsulation.
    pub readable: u64,
}

/// Captures until it is stopped or dropped.
pub struct Sniffer(Background);

impl Sniffer {
    pub fn start(cluster: &Cluster) -> Result<Self> {
        Self::start_on(&cluster.switch, &cluster.settings.testbox, MARKER)
    }

    /// Captures in the namespace of a client that is also the switch.
    pub fn on_client(client: &Client) -> Result<Self> {
        Self::start_on(client.space(), &client.testbox, MARKER)
    }

    /// Counts the frames on `switch` that contain `marker`.
    pub(crate) fn start_on(switch: &Namespaces, testbox: &Path, marker: &str) -> Result<Self> {
        let mut command = switch.command(testbox);
        command.args(["overhear", "--text", marker]);
        let mut load = Background::spawn(command)?;
        let line = load.line()?;
        ensure!(line.trim() == "ready", "the listener said {line:?}");
        Ok(Self(load))
    }

    /// Returns the counts. Fails if no frame was captured, because that would prove nothing.
    pub fn stop(self) -> Result<CaptureStats> {
        self.0.terminate()?;
        let text = self.0.output()?;
        let stats: CaptureStats =
            serde_json::from_str(text.trim()).with_context(|| format!("listener: {text:?}"))?;
        ensure!(stats.frames > 0, "nothing passed the switch");
        Ok(stats)
    }
}
