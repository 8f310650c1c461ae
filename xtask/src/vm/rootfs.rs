//! Unpacks Debian's packages of a foreign architecture into a directory, which becomes the root of the guest
//! of `cargo xtask vm`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::architecture::Architecture;
use crate::package::write;
use crate::step;

const RELEASE: &str = "bookworm";
/// A shell, Docker, and the programs that the tests run.
const PACKAGES: &str = "base-files,base-passwd,netbase,dash,coreutils,findutils,grep,sed,tar,hostname,mount,util-linux,procps,kmod,\
                        busybox-static,docker.io,iproute2,iptables,nftables,bpftool,curl,\
                        bash,diffutils,python3,rsync,e2fsprogs,xfsprogs,btrfs-progs";
/// The packages are not configured, because their scripts cannot run on this machine. This script does the
/// necessary part.
const SETUP_SCRIPT: &str = r#"
mkdir -p dev mnt proc root run sys tmp var/lib
rm -rf var/run
ln -s /run var/run
for file in passwd group; do cp usr/share/base-passwd/$file.master etc/$file; done
echo '127.0.0.1 localhost skep-vm' >etc/hosts
echo 'nameserver 127.0.0.1' >etc/resolv.conf
for name in iptables ip6tables; do
  for end in '' -save -restore; do ln -sf xtables-nft-multi usr/sbin/$name$end; done
done
"#;

/// Returns the path of the root file system, which also contains the package `kernel`. It is built only once.
pub fn get(dir: &Path, architecture: Architecture, kernel: &str) -> Result<PathBuf> {
    let tree = dir.join("tree");
    let stamp = dir.join("packages");
    let wanted = format!("{PACKAGES},{kernel}");
    if fs::read_to_string(&stamp).is_ok_and(|made| made == wanted) && tree.exists() {
        return Ok(tree);
    }
    // An empty stamp file marks an unfinished tree.
    write(&stamp, "")?;
    if tree.exists() {
        fs::remove_dir_all(&tree).with_context(|| format!("remove {}", tree.display()))?;
    }
    let mut mmdebstrap = Command::new("mmdebstrap");
    mmdebstrap.args([
        "--variant=extract",
        "--mode=chrootless",
        "--architectures",
        architecture.debian_name(),
        "--include",
        &wanted,
    ]);
    step::run_quiet("unpack Debian", mmdebstrap.arg(RELEASE).arg(&tree))?;
    step::run_quiet(
        "set Debian up",
        Command::new("sh").args(["-ec", SETUP_SCRIPT]).current_dir(&tree),
    )?;
    write(&stamp, &wanted)?;
    Ok(tree)
}
