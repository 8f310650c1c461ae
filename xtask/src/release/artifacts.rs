//! Builds all files of a release from a checkout of the release commit. `docs/contributing/release.md` lists
//! the files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;

use super::key::Key;
use super::version::Version;
use super::{apt, changelog, compile, rpm, sbom, tool};
use crate::architecture::{Architecture, Program};
use crate::package::{self, Source, write};
use crate::step;

/// The inputs that fully determine the files of a release.
pub struct ReleaseInputs<'a> {
    /// The checkout of the release commit.
    pub root: &'a Path,
    pub version: Version,
    /// The time of the release commit, in seconds since 1970.
    pub time: i64,
    pub key: &'a Key,
    /// If not empty, these programs are packaged and nothing is compiled.
    pub programs: &'a [Program],
}

impl ReleaseInputs<'_> {
    /// Makes `downloads/`, `repository/` and `notes.md` in `dir`. Replaces what a failed run has left there.
    pub fn build(&self, dir: &Path) -> Result<()> {
        if dir.exists() {
            fs::remove_dir_all(dir).with_context(|| format!("remove {}", dir.display()))?;
        }
        let downloads = dir.join("downloads");
        let repository = dir.join("repository");
        fs::create_dir_all(&downloads).with_context(|| format!("make {}", downloads.display()))?;
        let changelog = tool::read(&self.root.join("CHANGELOG.md"))?;
        write(
            &dir.join("notes.md"),
            &format!("{}\n", changelog::notes(&changelog, self.version)?),
        )?;
        let compiled = |architecture| self.build_packages(&self.compile(architecture)?, &downloads);
        let packages: Result<_> = match self.programs {
            [] => Architecture::ALL.into_iter().map(compiled).collect(),
            given => given
                .iter()
                .map(|program| self.build_packages(program, &downloads))
                .collect(),
        };
        let (debs, rpms): (Vec<PathBuf>, Vec<PathBuf>) = packages?;
        let time = Timestamp::from_second(self.time)?;
        step::timed("make the repositories", || {
            apt::build_repository(&repository.join("apt"), &debs, self.key, time)?;
            rpm::build_repository(&repository.join("rpm"), &rpms, self.key, time)
        })?;
        for dir in [&downloads, &repository] {
            self.key.export(&dir.join("skep.asc"))?;
        }
        step::timed("sign the checksums", || self.write_checksums(&downloads))
    }

    fn compile(&self, architecture: Architecture) -> Result<Program> {
        step::timed(&format!("compile for {}", architecture.debian_name()), || {
            Program::from_path(&compile::build_agent(
                self.root,
                architecture,
                &self.version.to_string(),
                self.time,
            )?)
        })
    }

    /// Makes the downloads of one architecture. Returns the paths of the Debian package and of the rpm
    /// package.
    fn build_packages(&self, program: &Program, downloads: &Path) -> Result<(PathBuf, PathBuf)> {
        let architecture = program.architecture;
        let version = self.version.to_string();
        let reported = tool::run(program.command().arg("--version"))?;
        ensure!(
            reported == format!("skep {version}"),
            "{} is {reported}, not skep {version}",
            program.path.display()
        );

        let components = tool::run(program.command().args(["licences", "--format", "json"]))?;
        let lock = tool::read(&self.root.join("Cargo.lock"))?;
        let sbom = sbom::generate(
            &components,
            &lock,
            self.version,
            Timestamp::from_second(self.time)?,
        )?;
        write(
            &downloads.join(format!("skep-{version}-{}.cdx.json", architecture.debian_name())),
            &sbom,
        )?;

        let source = Source {
            root: self.root,
            version: &version,
            version_override: None,
            output: downloads.to_path_buf(),
            time: Some(self.time),
        };
        let is_quick = !self.programs.is_empty();
        let deb = step::timed("make the Debian package", || {
            package::build_deb(&source, program, is_quick)
        })?;
        step::timed("make the archive", || package::build_archive(&source, &deb))?;
        let rpm = step::timed("make the rpm package", || {
            rpm::build_package(&source, &deb, architecture, self.key, is_quick)
        })?;
        Ok((deb, rpm))
    }

    fn write_checksums(&self, downloads: &Path) -> Result<()> {
        let entries = fs::read_dir(downloads).with_context(|| format!("list {}", downloads.display()))?;
        let mut names = entries
            .map(|entry| Ok(entry?.file_name()))
            .collect::<Result<Vec<_>>>()?;
        names.sort();
        let sums = tool::run(Command::new("sha256sum").current_dir(downloads).args(names))?;
        let file = downloads.join("SHA256SUMS");
        write(&file, &format!("{sums}\n"))?;
        self.key.sign_detached(&file, &file.with_extension("asc"))
    }
}
