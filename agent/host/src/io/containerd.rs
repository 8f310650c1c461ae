//! Finds the directory in which the host's containerd stores images.

use std::path::PathBuf;

use serde::Deserialize;
use skep_common::text_file;

#[derive(Deserialize)]
struct Config {
    root: PathBuf,
}

/// containerd has its default root if its file is missing or names none, and does not run with an invalid file.
pub fn root() -> PathBuf {
    let text = text_file::read("/etc/containerd/config.toml").unwrap_or_default();
    toml::from_str(&text).map_or_else(|_| "/var/lib/containerd".into(), |config: Config| config.root)
}
