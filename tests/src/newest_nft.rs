//! Provides Debian's newest `nft` and its libraries in `target/nft`. Newer versions reserve more words, so
//! they may refuse rules that the installed version accepts.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::{command, debian_testing, target_dir};

const BIN_DIR: &str = "nft/bin";

/// Returns the directory to put at the front of PATH.
pub fn bin_dir() -> PathBuf {
    target_dir().join(BIN_DIR)
}

pub fn is_installed() -> bool {
    bin_dir().join("nft").exists()
}

/// Takes a few seconds, because the packages are only unpacked, not configured.
pub fn install() -> Result<()> {
    install_in(&target_dir(), &debian_testing::host_architecture()?)
}

/// Installs the newest `nft` into the directory `target`. `architecture` is Debian's name for the processor,
/// such as `arm64`.
pub fn install_in(target: &Path, architecture: &str) -> Result<()> {
    let tree = debian_testing::unpack(&["nftables"], architecture, &target.join("nft/tree"))?;
    let dir = target.join(BIN_DIR);
    fs::create_dir_all(&dir).with_context(|| format!("make {}", dir.display()))?;
    let tree = command::quote(&tree.to_string_lossy());
    // This file is written last, because it marks the installation as complete.
    let program = dir.join("nft");
    let temporary = dir.join("nft.new");
    let script = format!("#!/bin/sh\nexec chroot {tree} /usr/sbin/nft \"$@\"\n");
    fs::write(&temporary, script).with_context(|| format!("write {}", temporary.display()))?;
    fs::set_permissions(&temporary, fs::Permissions::from_mode(0o755))?;
    fs::rename(&temporary, &program).with_context(|| format!("write {}", program.display()))
}
