//! `skep before-docker`: the `ExecStartPre` of `docker.service`. Sets `live-restore` for the Engine that is about to
//! start. Without that option, the start ends the containers that have outlasted the last dockerd, which counts as a
//! stop of Docker (`docker_stop.rs`). With it, some of them need `io/sandbox_files.rs`.

use std::path::Path;

use skep_docker::socket::{dockerd_unit, live_restore_switch};
use skep_host::options::Options;

use crate::docker_stop;
use crate::io::sandbox_files;

/// # Errors
/// Docker's settings or the files of its containers cannot be read or changed.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let updated = live_restore_switch::update_before_start().await;
    if live_restore_switch::is_off_at_start().await? {
        docker_stop::announce_for_survivors(options).await?;
    } else {
        let data_root = dockerd_unit::data_root().await;
        sandbox_files::link(&data_root, Path::new(sandbox_files::DEFAULT_PARENT))?;
    }
    updated
}
