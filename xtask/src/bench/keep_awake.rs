//! Keeps CPUs from entering idle states. On a virtual machine, waking a CPU takes longer than sending a
//! packet between containers, and the wake-up time varies a lot.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

/// One busy process per CPU, at idle priority, so that it runs only when the CPU has nothing else to do.
pub struct KeepAwake(Vec<Child>);

impl KeepAwake {
    pub fn start(testbox: &Path) -> Result<Self> {
        let mut awake = Self(Vec::new());
        for cpu in 0..std::thread::available_parallelism()?.get() {
            let child = Command::new("setpriv")
                .args(["--pdeathsig", "KILL", "chrt", "--idle", "0"])
                .arg(testbox)
                .args(["awake", "--cpu", &cpu.to_string()])
                .stdin(Stdio::null())
                .spawn()
                .context("keep a processor awake")?;
            awake.0.push(child);
        }
        Ok(awake)
    }
}

impl Drop for KeepAwake {
    fn drop(&mut self) {
        for child in &mut self.0 {
            if let Err(error) = child.kill().and_then(|()| child.wait()) {
                eprintln!("cannot stop a keep-awake process: {error}");
            }
        }
    }
}
