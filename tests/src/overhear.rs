//! Checks whether a network is encrypted. Listens on the test cluster's switch, and counts the packets in which the test server's
//! answer is readable. The listening program is in `tests/testbox/src/overhear.rs`.

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::client::Load;
use crate::cluster::Cluster;

/// Words that stand in every answer of the test server, and nowhere else.
const WORDS: &str = "\"client_port\"";

/// What was heard.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Overheard {
    /// Frames of any kind.
    pub frames: u64,
    /// Frames in which an answer of the test server can be read, however it is wrapped.
    pub readable: u64,
}

/// It listens until it is asked, or dropped.
pub struct Listener(Load);

impl Listener {
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let mut command = cluster.switch.command(&cluster.settings.testbox);
        command.args(["overhear", "--text", WORDS]);
        let mut load = Load::spawn(command)?;
        let line = load.line()?;
        ensure!(line.trim() == "ready", "the listener said {line:?}");
        Ok(Self(load))
    }

    /// What it has heard. It must have heard something, or it proves nothing.
    pub fn stop(self) -> Result<Overheard> {
        self.0.tell_to_end()?;
        let text = self.0.output()?;
        let heard: Overheard =
            serde_json::from_str(text.trim()).with_context(|| format!("listener: {text:?}"))?;
        ensure!(heard.frames > 0, "nothing passed the switch");
        Ok(heard)
    }
}
