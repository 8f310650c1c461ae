//! Writes and checks the eBPF programs that the repository stores (`ebpf/loader/stored_object.rs`).

#[path = "../../ebpf/loader/stored_object.rs"]
mod stored_object;

use std::fs;

use anyhow::{Context, Result, ensure};
use skep_tests::workspace;

use crate::{build_ebpf, release};

/// Compiles the programs as a release does, so that the object has no path of this machine.
pub fn store() -> Result<()> {
    let root = &workspace().canonicalize()?;
    let built = build_ebpf::build_in_checkout(root, &release::compile::rust_remaps(root)?)?;
    fs::copy(built, root.join(stored_object::OBJECT)).context("store the object")?;
    let hash = stored_object::hash_sources(root).context("hash the sources")?;
    fs::write(root.join(stored_object::HASH), hash + "\n").context("store the hash")
}

pub fn is_current() -> Result<bool> {
    stored_object::is_current(workspace()).context("compare the stored eBPF programs with their sources")
}

pub fn check() -> Result<()> {
    ensure!(
        is_current()?,
        "{} does not match its sources: run `cargo xtask build-ebpf --store`",
        stored_object::OBJECT
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::stored_object::{HASH, SOURCES, hash_sources, is_current};
    use crate::package::write;

    #[test]
    fn only_a_change_of_the_sources_outdates_the_object() {
        for (file, text, stays) in [
            ("ebpf/programs/src/lib.rs", "old", true),
            ("ebpf/programs/src/lib.rs~", "new", true),
            ("ebpf/loader/src/lib.rs", "new", true),
            ("ebpf/programs/src/lib.rs", "new", false),
            ("ebpf/common/src/lib.rs", "new", false),
            ("ebpf/programs/src/bin/datapath/empty.rs", "", false),
        ] {
            let scratch = tempfile::tempdir().unwrap();
            let root = scratch.path();
            for directory in SOURCES {
                write(&root.join(directory).join("lib.rs"), "old").unwrap();
            }
            write(&root.join(HASH), &hash_sources(root).unwrap()).unwrap();
            write(&root.join(file), text).unwrap();
            assert_eq!(is_current(root).unwrap(), stays, "{file}");
        }
    }
}
