//! The build script of Skep's programs. It sets the linker options of release builds.

use std::env;
use std::error::Error;

pub fn main() -> Result<(), Box<dyn Error>> {
    // Without this line, cargo would run the script again after any change in the package.
    println!("cargo::rerun-if-changed=Cargo.toml");
    if env::var("PROFILE")? == "release" && env::var("DEBUG")? == "false" {
        fold_identical_code()?;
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
