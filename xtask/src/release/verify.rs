//! Tests the programs in a release's Debian packages. Only a release has link-time optimization, so no earlier
//! test has run these programs.

use std::path::Path;

use anyhow::Result;

use super::previous::use_checkout;
use super::version::Version;
use crate::architecture::Architecture;
use crate::step;

/// Tests the packages in `downloads` with the tests of the checkout `root`, which expect the same version.
///
/// # Errors
/// When a test fails, or cannot run on this machine.
pub fn run(root: &Path, downloads: &Path, version: Version) -> Result<()> {
    for architecture in Architecture::ALL {
        let name = architecture.debian_name();
        let package = downloads.join(format!("skep_{version}_{name}.deb"));
        let mut cargo = match architecture.is_native() {
            true => step::cargo(&["xtask", "test", "--gate"]),
            // The emulator is too slow for clusters.
            false => step::cargo(&["xtask", "vm", "--arch", name, "--target", "swarm"]),
        };
        use_checkout(cargo.arg("--deb").arg(package), root).env("CARGO_INCREMENTAL", "0");
        let what = format!("test the package for {name}");
        step::timed(&what, || step::run_verbose(&what, &mut cargo))?;
    }
    Ok(())
}
