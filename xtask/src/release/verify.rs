//! Tests the programs in a release's Debian packages. Only a release has link-time optimization, so no earlier
//! test has run these programs.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::baseline::use_checkout;
use super::git::Git;
use super::tool;
use super::version::Version;
use crate::architecture::Architecture;
use crate::package::write;
use crate::step;

/// Tests the packages in `downloads` with the tests of `checkout`, which expect the same version.
///
/// # Errors
/// When a test fails, or cannot run on this machine.
pub fn run(checkout: &Git, downloads: &Path, version: Version) -> Result<()> {
    let (root, tree) = (checkout.root(), checkout.tree()?);
    for architecture in Architecture::ALL {
        let name = architecture.debian_name();
        let package = downloads.join(format!("skep_{version}_{name}.deb"));
        let mut cargo = match architecture.is_native() {
            true => step::cargo(&["xtask", "test", "--gate"]),
            // The emulator is too slow for clusters.
            false => step::cargo(&["xtask", "vm", "--arch", name, "--target", "swarm"]),
        };
        use_checkout(cargo.arg("--deb").arg(&package), root).env("CARGO_INCREMENTAL", "0");
        let what = format!("test the package for {name}");
        let record = root.join(format!("target/passed-{name}"));
        step::timed(&what, || {
            test_once(&record, &tree, &package, || step::run_verbose(&what, &mut cargo))
        })?;
    }
    Ok(())
}

/// Runs `test`, unless the file `record` says that the tests of this git tree have passed with a package of
/// the same bytes.
fn test_once(record: &Path, tree: &str, package: &Path, test: impl FnOnce() -> Result<()>) -> Result<()> {
    let inputs = format!("{tree} {}\n", tool::run(Command::new("sha256sum").arg(package))?);
    if record.exists() && tool::read(record)? == inputs {
        step::print_line("    the same package has passed the same tests in an earlier run");
        return Ok(());
    }
    test()?;
    write(record, &inputs)
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn only_a_pass_with_the_same_tree_and_package_is_reused() {
        let dir = tempfile::tempdir().unwrap();
        let (record, package) = (&dir.path().join("passed"), &dir.path().join("skep.deb"));
        let is_skipped = |tree| test_once(record, tree, package, || bail!("failed")).is_ok();
        write(package, "first build").unwrap();
        assert!(!is_skipped("a"));
        assert!(!is_skipped("a"), "a failure was reused");
        test_once(record, "a", package, || Ok(())).unwrap();
        assert!(is_skipped("a"));
        assert!(!is_skipped("b"));
        write(package, "second build").unwrap();
        assert!(!is_skipped("a"));
    }
}
