//! The build script of Skep's programs. It sets their version, and the linker options of release builds.

#[path = "build_version.rs"]
mod build_version;

use std::env;
use std::error::Error;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

pub fn main() -> Result<(), Box<dyn Error>> {
    // Without this line, cargo would run the script again after any change in the package.
    println!("cargo::rerun-if-changed=Cargo.toml");
    if env::var("PROFILE")? == "release" && env::var("DEBUG")? == "false" {
        fold_identical_code()?;
    }
    set_version()
}

/// Gives a build that users may install the version of its commit, so that programs of two commits do not mix.
/// That is a release build, or any build by `cargo install --git`. Other builds are not linked again at each commit.
fn set_version() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-env-changed=SKEP_BUILD_VERSION");
    let root = Path::new(&env::var("CARGO_MANIFEST_DIR")?).join("../..");
    let is_cargos_checkout = root.join(".cargo-ok").exists();
    if is_cargos_checkout {
        refuse_other_checkout(&root)?;
    }
    let is_for_users = env::var("PROFILE")? == "release" || is_cargos_checkout;
    if is_for_users && env::var_os("SKEP_BUILD_VERSION").is_none() {
        let log = root.join(".git/logs/HEAD");
        if log.exists() {
            println!("cargo::rerun-if-changed={}", log.display());
        }
        let (version, _) = build_version::of(&root, &env::var("CARGO_PKG_VERSION")?)?;
        println!("cargo::rustc-env=SKEP_BUILD_VERSION={version}");
    }
    Ok(())
}

/// Cargo has one checkout for each commit, and takes their files as unchanged. In a kept target directory, it would
/// link crates of an earlier commit.
fn refuse_other_checkout(root: &Path) -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    // A missing file makes cargo run this script in every build.
    println!("cargo::rerun-if-changed={}", out.join("missing").display());
    let link = out.join("checkout");
    if !link.is_symlink() {
        symlink(root, &link)?;
    }
    if link.read_link()? != root {
        println!("cargo::error=the target directory has a build of another commit: remove it, and try again");
    }
    Ok(())
}

/// Each crate has its own copies of the generic functions that it uses. The linker can keep one of each, because
/// Rust does not promise that functions have distinct addresses. Only lld does this, and rustc uses lld only on
/// x86-64.
fn fold_identical_code() -> Result<(), Box<dyn Error>> {
    if env::var("TARGET")? == "x86_64-unknown-linux-gnu" {
        println!("cargo::rustc-link-arg-bins=-Wl,--icf=all");
    }
    Ok(())
}
