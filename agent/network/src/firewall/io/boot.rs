//! Decides whether the routing mesh must wait for Docker after a boot. The agent starts before Docker, and many
//! hosts add their firewall rules in Docker's `ExecStartPost`. Only a host that had such rules before waits.

use std::path::{Path, PathBuf};
use std::time::Duration;

use skep_common::{FileContext, FileError, disk};
use skep_docker::engine::Engine;
use skep_host::io::systemd;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Two empty files, of which a boot removes one.
#[derive(Clone)]
pub struct Markers {
    /// Exists while the host has foreign rules.
    has_rules: PathBuf,
    /// Exists once such rules were applied in this boot.
    is_applied: PathBuf,
}

impl Markers {
    pub fn new(state_dir: &Path, run_dir: &Path) -> Self {
        Self {
            has_rules: state_dir.join("network").join("foreign-rules"),
            is_applied: run_dir.join("foreign-rules-applied"),
        }
    }

    pub fn must_wait(&self) -> bool {
        disk::exists(&self.has_rules) && !disk::exists(&self.is_applied)
    }

    /// Records whether the host has foreign rules, and that this boot needs no further wait.
    ///
    /// # Errors
    /// When a file cannot be written or removed.
    pub fn record(&self, has_rules: bool) -> Result<(), FileError> {
        if !has_rules {
            return disk::remove(&self.has_rules).on_file("remove", &self.has_rules);
        }
        for path in [&self.is_applied, &self.has_rules] {
            if !disk::exists(path) {
                path.parent()
                    .map_or(Ok(()), disk::create_dir_all)
                    .on_file("create the directory of", path)?;
                disk::replace(path, &[]).on_file("write", path)?;
            }
        }
        Ok(())
    }
}

/// Returns when Docker's unit is active, which follows its `ExecStartPost`. If systemd does not start Docker,
/// returns when the Engine responds.
pub async fn wait_for_docker(engine: Engine) {
    loop {
        // The request may start the unit, so it comes first.
        let responds = engine.negotiate().await.is_ok();
        match systemd::property("docker.service", "ActiveState")
            .await
            .as_deref()
        {
            Ok("active") => return,
            Ok("activating") => {}
            _ if responds => return,
            _ => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_boot_after_foreign_rules_waits() {
        let [state, first, second] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let [before, after] = [&first, &second].map(|run| Markers::new(state.path(), run.path()));
        for has_rules in [false, true, false] {
            before.record(has_rules).unwrap();
            assert_eq!((before.must_wait(), after.must_wait()), (false, has_rules));
        }
    }
}
