//! The compiled eBPF programs that the repository stores, so that stable Rust alone builds Skep. A hash ties them
//! to their sources. The loader's build script and xtask share this file.

use std::path::Path;
use std::{fs, io};

use sha2::{Digest, Sha256};
use walkdir::WalkDir;

/// All paths are relative to the root of the repository.
pub const OBJECT: &str = "ebpf/loader/stored/skep-datapath.o";
pub const HASH: &str = "ebpf/loader/stored/sources.sha256";
pub const SOURCES: [&str; 2] = ["ebpf/common/src", "ebpf/programs/src"];

/// Whether the stored object was compiled from the sources in `root`.
pub fn is_current(root: &Path) -> io::Result<bool> {
    Ok(fs::read_to_string(root.join(HASH))?.trim_end() == hash_sources(root)?)
}

/// Hashes the names and contents of the Rust files.
pub fn hash_sources(root: &Path) -> io::Result<String> {
    let mut hash = Sha256::new();
    for directory in SOURCES {
        for entry in WalkDir::new(root.join(directory)).sort_by_file_name() {
            let path = entry?.into_path();
            if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(root).map_err(io::Error::other)?;
                hash.update(Sha256::digest(name.as_os_str().as_encoded_bytes()));
                hash.update(Sha256::digest(fs::read(&path)?));
            }
        }
    }
    Ok(hex::encode(hash.finalize()))
}
