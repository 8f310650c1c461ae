//! Makes the signed rpm package from the files of the Debian package (`packaging/skep.spec`), and a signed
//! repository for dnf as a plain directory.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use jiff::Timestamp;

use super::key::Key;
use super::tool;
use crate::architecture::Architecture;
use crate::package::{MAINTAINER, Source};

/// Builds the package in `source.output`, and returns its path. `is_quick` selects light compression.
pub fn build_package(
    source: &Source,
    debian: &Path,
    architecture: Architecture,
    key: &Key,
    is_quick: bool,
) -> Result<PathBuf> {
    let name = format!("skep-{}-1.{}.rpm", source.version, architecture.machine_name());
    let path = |path: &Path| path.display().to_string();
    let mut build = Command::new("rpmbuild");
    for (name, value) in [
        ("skep_version", source.version),
        ("skep_maintainer", MAINTAINER),
        ("skep_deb", &path(debian)),
        ("skep_scripts", &path(&source.root.join("packaging/scripts"))),
        ("_topdir", &path(&source.root.join("target/rpm"))),
        ("_dbpath", &path(&source.root.join("target/rpm/db"))),
        ("_rpmdir", &path(&source.output)),
        ("_rpmfilename", &name),
        ("_binary_payload", if is_quick { "w1.gzdio" } else { "w6.xzdio" }),
    ] {
        build.args(["--define", &format!("{name} {value}")]);
    }
    if let Some(time) = source.time {
        build.env("SOURCE_DATE_EPOCH", time.to_string());
    }
    build.args([
        "-bb",
        "--target",
        &format!("{}-linux", architecture.machine_name()),
    ]);
    tool::run(build.arg(source.root.join("packaging/skep.spec")))?;

    let package = source.output.join(name);
    let mut sign = Command::new("rpmsign");
    for definition in [
        "__gpg /usr/bin/gpg".to_string(),
        format!("_gpg_name {}", key.fingerprint()),
        format!("_gpg_sign_cmd_extra_args --batch {}", key.faked_time_option()),
        "_gpg_digest_algo sha256".to_string(),
    ] {
        sign.args(["--define", &definition]);
    }
    tool::run(sign.arg("--addsign").arg(&package))?;
    Ok(package)
}

/// Makes the repository in `dir`. dnf checks the signature of `repomd.xml`, and the signature inside each
/// package.
pub fn build_repository(dir: &Path, packages: &[PathBuf], key: &Key, time: Timestamp) -> Result<()> {
    let modified = UNIX_EPOCH + Duration::from_secs(time.as_second().try_into()?);
    for package in packages {
        let copy = tool::copy_into(package, &dir.join("packages"))?;
        // The package list contains the time of each file.
        let result = File::open(&copy).and_then(|file| file.set_modified(modified));
        result.with_context(|| format!("set the time of {}", copy.display()))?;
    }
    let mut create = Command::new("createrepo_c");
    create.args(["--no-database", "--set-timestamp-to-revision", "--revision"]);
    tool::run(create.arg(time.as_second().to_string()).arg(dir))?;
    let index = dir.join("repodata/repomd.xml");
    key.sign_detached(&index, &index.with_extension("xml.asc"))
}
