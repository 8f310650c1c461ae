//! The processor architectures that Skep is built for, and how this machine compiles and runs the programs of
//! each.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    pub const ALL: [Self; 2] = [Self::Amd64, Self::Arm64];
    /// The architecture of this machine.
    pub const NATIVE: Self = if cfg!(target_arch = "aarch64") {
        Self::Arm64
    } else {
        Self::Amd64
    };

    pub fn is_native(self) -> bool {
        self == Self::NATIVE
    }

    /// The name that Debian uses.
    pub fn debian_name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// The name that the kernel, rpm and QEMU use.
    pub fn machine_name(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    /// The target tuple of rustc.
    pub fn rust_target(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine_name())
    }

    /// The name of a GNU tool for this architecture, such as `gcc` or `strip`.
    pub fn tool(self, name: &str) -> String {
        match self.is_native() {
            true => name.to_string(),
            false => format!("{}-linux-gnu-{name}", self.machine_name()),
        }
    }

    /// The directory in which Debian's cross compiler keeps the C library of this architecture.
    pub fn cross_root(self) -> PathBuf {
        PathBuf::from(format!("/usr/{}-linux-gnu", self.machine_name()))
    }

    /// Makes a cargo command compile for this architecture. A native build gets no `--target`, so that it
    /// shares its results with all other builds.
    pub fn configure_cargo(self, cargo: &mut Command) {
        if !self.is_native() {
            let linker = format!(
                "CARGO_TARGET_{}_LINKER",
                self.rust_target().to_uppercase().replace('-', "_")
            );
            cargo
                .args(["--target", &self.rust_target()])
                .env(linker, self.tool("gcc"));
        }
    }

    /// The value of `e_machine` in an ELF header (elf(5)).
    fn elf_machine(self) -> u16 {
        match self {
            Self::Amd64 => 62,
            Self::Arm64 => 183,
        }
    }

    fn from_elf_header(header: &[u8; 20]) -> Option<Self> {
        let machine = u16::from_le_bytes([header[18], header[19]]);
        let mut all = Self::ALL.into_iter();
        all.find(|one| header.starts_with(b"\x7fELF") && one.elf_machine() == machine)
    }

    /// The LD_LIBRARY_PATH for Debian packages that are unpacked in `tree`.
    pub fn library_path(self, tree: &Path) -> String {
        let (tree, machine) = (tree.display(), self.machine_name());
        format!("{tree}/usr/lib/{machine}-linux-gnu:{tree}/lib/{machine}-linux-gnu:{tree}/usr/lib")
    }
}

/// A compiled program of any architecture.
pub struct Program {
    /// An absolute path.
    pub path: PathBuf,
    pub architecture: Architecture,
}

impl Program {
    /// # Errors
    /// Fails if the file cannot be read, or is not a program for a supported architecture.
    pub fn from_path(path: &Path) -> Result<Self> {
        let mut header = [0; 20];
        let read = File::open(path).and_then(|mut file| file.read_exact(&mut header));
        read.with_context(|| format!("read {}", path.display()))?;
        Ok(Self {
            path: std::path::absolute(path)?,
            architecture: Architecture::from_elf_header(&header)
                .with_context(|| format!("{} is not a program for amd64 or arm64", path.display()))?,
        })
    }

    /// A command that runs the program on this machine. A foreign program runs in QEMU, with the libraries of
    /// Debian's cross compiler.
    pub fn command(&self) -> Command {
        if self.architecture.is_native() {
            return Command::new(&self.path);
        }
        let mut qemu = Command::new(format!("qemu-{}", self.architecture.machine_name()));
        qemu.arg("-L").arg(self.architecture.cross_root()).arg(&self.path);
        qemu
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_architecture_from_elf_header() {
        let own = Program::from_path(&std::env::current_exe().unwrap()).unwrap();
        assert_eq!(own.architecture, Architecture::NATIVE);
        let arm = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x03\0\xb7\0";
        assert_eq!(Architecture::from_elf_header(arm), Some(Architecture::Arm64));
        assert_eq!(Architecture::from_elf_header(b"#!/bin/sh\necho 123>\0"), None);
    }
}
