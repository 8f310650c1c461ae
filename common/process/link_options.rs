//! The build script of Skep's programs. It sets the linker options of release builds.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

pub fn main() -> Result<(), Box<dyn Error>> {
    // Without this line, cargo would run the script again after any change in the package.
    println!("cargo::rerun-if-changed=Cargo.toml");
    if env::var("PROFILE")? == "release" && env::var("DEBUG")? == "false" {
        drop_unwind_tables()?;
        fold_identical_code()?;
    }
    Ok(())
}

/// Release builds abort on panic and are packaged without symbols, so unwind tables would waste 5 MB. The
/// linker must drop them: `strip` leaves their program header behind, and `RUST_BACKTRACE=1` then crashes the
/// program.
fn drop_unwind_tables() -> Result<(), Box<dyn Error>> {
    let script = Path::new(&env::var("OUT_DIR")?).join("no-unwind.ld");
    fs::write(
        &script,
        "SECTIONS { /DISCARD/ : { *(.eh_frame) *(.gcc_except_table*) } } INSERT AFTER .text;",
    )?;
    println!("cargo::rustc-link-arg-bins=-Wl,--no-eh-frame-hdr");
    println!("cargo::rustc-link-arg-bins=-T{}", script.display());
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
