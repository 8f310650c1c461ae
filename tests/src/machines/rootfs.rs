//! Builds the root file system that all test machines share, and chooses its packages. `SKEP_MACHINES`
//! selects the distribution. mmdebstrap creates the file system once, in `target/machines`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::{command, target_dir};

/// Each entry has a release, the packages that only this release needs, and its mirror if it is not Debian.
const RELEASES: [(&str, &str, Option<&str>); 3] = [
    ("bookworm", "", None),
    ("trixie", ",docker-cli", None),
    // Needs Debian's package ubuntu-keyring.
    ("noble", "", Some("http://archive.ubuntu.com/ubuntu")),
];
/// A host with Docker, as users have it before they install Skep. Tests that need firewalld or sshd switch
/// them on.
const PACKAGES: &str = "apt,systemd,systemd-sysv,dbus,iproute2,procps,ca-certificates,curl,docker.io,iptables,nftables,util-linux,firewalld,openssh-server";
const BUILD_TIMEOUT: Duration = Duration::from_secs(900);

/// Returns the path of the root file system. Builds it if none exists with these packages.
pub fn make() -> Result<PathBuf> {
    let requested = std::env::var("SKEP_MACHINES").unwrap_or_else(|_| RELEASES[0].0.to_string());
    let release = RELEASES.iter().find(|(name, ..)| *name == requested);
    let (name, more, mirror) =
        release.with_context(|| format!("SKEP_MACHINES: no release {requested} is known"))?;
    let directory = target_dir().join("machines").join(name);
    let tree = directory.join("tree");
    let note = directory.join("packages");
    let wanted = format!("{PACKAGES}{more}\n");
    // xtask gives the files in the target directory to its user. Such a tree cannot boot.
    let has_owners = fs::metadata(&tree).is_ok_and(|tree| tree.uid() == 0);
    if has_owners && fs::read_to_string(&note).is_ok_and(|built| built == wanted) {
        return tree.canonicalize().context("the tree");
    }
    if tree.exists() {
        fs::write(&note, "").with_context(|| format!("write {}", note.display()))?;
        fs::remove_dir_all(&tree).with_context(|| format!("remove {}", tree.display()))?;
    }
    fs::create_dir_all(&directory).with_context(|| format!("make {}", directory.display()))?;
    println!("making a tree of {name} with Docker, about a minute");
    let mut mmdebstrap = Command::new("mmdebstrap");
    mmdebstrap.args(["--quiet", "--variant=minbase", "--dpkgopt=force-unsafe-io"]);
    mmdebstrap.arg(format!("--include={PACKAGES}{more}"));
    mmdebstrap.arg("--customize-hook=chroot \"$1\" systemctl --quiet disable firewalld ssh");
    if mirror.is_some() {
        mmdebstrap.arg("--components=main,universe");
    }
    command::run(mmdebstrap.arg(name).arg(&tree).args(*mirror), BUILD_TIMEOUT)?.ok()?;
    fs::write(&note, wanted).with_context(|| format!("write {}", note.display()))?;
    tree.canonicalize().context("the tree")
}
