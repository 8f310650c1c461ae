//! Provides Debian's newest `nft` and its libraries in `target/nft`. Newer versions reserve more words, so they may refuse rules that
//! the installed version accepts.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::{command, target_dir};

const RELEASE: &str = "testing";
const FOLDER: &str = "nft/bin";
const DEADLINE: Duration = Duration::from_secs(300);

/// For the front of PATH.
pub fn folder() -> PathBuf {
    target_dir().join(FOLDER)
}

pub fn is_installed() -> bool {
    folder().join("nft").exists()
}

/// Takes a few seconds: packages are unpacked, and not set up.
pub fn install() -> Result<()> {
    let architecture = command::run(Command::new("dpkg").arg("--print-architecture"), DEADLINE)?.ok()?;
    install_in(&target_dir(), &architecture)
}

/// Installs the newest `nft` into the folder `target`. `architecture` is Debian's name for the processor, such as `arm64`.
pub fn install_in(target: &Path, architecture: &str) -> Result<()> {
    let (tree, folder) = (target.join("nft/tree"), target.join(FOLDER));
    if tree.exists() {
        fs::remove_dir_all(&tree).with_context(|| format!("remove {}", tree.display()))?;
    }
    fs::create_dir_all(&folder).with_context(|| format!("make {}", folder.display()))?;
    let mut mmdebstrap = Command::new("mmdebstrap");
    // base-files has the link /lib64, by which the kernel finds the linker.
    mmdebstrap.args(["--quiet", "--variant=extract", "--include=nftables,base-files"]);
    mmdebstrap.args(["--architectures", architecture]);
    // A mirror may be some weeks behind.
    mmdebstrap.arg("--aptopt=Acquire::Check-Valid-Until \"false\"");
    command::run(mmdebstrap.arg(RELEASE).arg(&tree), DEADLINE)?.ok()?;
    let tree = tree.canonicalize().context("the tree")?;
    let tree = command::quote(&tree.to_string_lossy());
    // Last: by this file one sees that all is there.
    let (program, made) = (folder.join("nft"), folder.join("nft.new"));
    let script = format!("#!/bin/sh\nexec chroot {tree} /usr/sbin/nft \"$@\"\n");
    fs::write(&made, script).with_context(|| format!("write {}", made.display()))?;
    fs::set_permissions(&made, fs::Permissions::from_mode(0o755))?;
    fs::rename(&made, &program).with_context(|| format!("write {}", program.display()))
}
