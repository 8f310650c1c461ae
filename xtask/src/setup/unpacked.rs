//! Provides the programs of Debian packages in `target/tools/bin`, without installing the packages.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use skep_tests::command::quote;
use skep_tests::programs::tools_dir;

use super::apt;
use crate::architecture::Architecture;

const PROGRAM_DIRS: [&str; 7] = [
    "usr/libexec",
    "usr/libexec/docker",
    "usr/lib/qemu",
    "bin",
    "usr/bin",
    "sbin",
    "usr/sbin",
];

/// Unpacks the packages into a directory that is named after the first one.
pub fn install(packages: &[&str]) -> Result<()> {
    let tree = tools_dir().join(packages[0]);
    apt::unpack(packages, &tree)?;
    let bin = tools_dir().join("bin");
    fs::create_dir_all(&bin)?;
    for directory in PROGRAM_DIRS
        .map(|name| tree.join(name))
        .iter()
        .filter(|path| path.is_dir())
    {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            link(&tree, &entry.path(), &bin.join(entry.file_name()))
                .with_context(|| format!("link to {}", entry.path().display()))?;
        }
    }
    Ok(())
}

/// A program that needs libraries in `tree` gets a script. Other programs get a symbolic link, because
/// static programs are copied into containers.
fn link(tree: &Path, program: &Path, link: &Path) -> Result<()> {
    let program = match fs::read_link(program)
        .as_ref()
        .map(|target| target.strip_prefix("/"))
    {
        Ok(Ok(relative)) => tree.join(relative),
        _ => program.into(),
    };
    let is_executable = |file: fs::Metadata| file.is_file() && file.permissions().mode() & 0o100 != 0;
    if !program.metadata().is_ok_and(is_executable) {
        return Ok(());
    }
    let scratch = tempfile::tempdir_in(tree)?;
    let new = scratch.path().join("new");
    let libraries = Architecture::NATIVE.library_path(tree);
    let loaded = Command::new("ldd")
        .arg(&program)
        .env("LD_LIBRARY_PATH", &libraries)
        .output()?;
    if String::from_utf8_lossy(&loaded.stdout).contains(&*tree.to_string_lossy()) {
        let (libraries, program) = (quote(&libraries), quote(&program.to_string_lossy()));
        fs::write(
            &new,
            format!("#!/bin/sh\nLD_LIBRARY_PATH={libraries} exec {program} \"$@\"\n"),
        )?;
        fs::set_permissions(&new, fs::Permissions::from_mode(0o755))?;
    } else {
        symlink(program, &new)?;
    }
    Ok(fs::rename(new, link)?)
}
