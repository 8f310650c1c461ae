//! Builds all files of a release from a checkout of the release commit. `docs/release.md` lists the files.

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
pub struct Contents<'a> {
    /// The checkout of the release commit.
    pub root: &'a Path,
    pub version: Version,
    /// The time of the release commit, in seconds since 1970.
    pub time: i64,
    pub key: &'a Key,
    /// If not empty, these programs are packaged and nothing is compiled.
    pub programs: &'a [Program],
}

impl Contents<'_> {
    /// Makes `downloads/`, `repository/` and `notes.md` in `folder`. Replaces what a failed run has left there.
    pub fn make(&self, folder: &Path) -> Result<()> {
        if folder.exists() {
            fs::remove_dir_all(folder).with_context(|| format!("remove {}", folder.display()))?;
        }
        let (downloads, repository) = (folder.join("downloads"), folder.join("repository"));
        fs::create_dir_all(&downloads).with_context(|| format!("make {}", downloads.display()))?;
        let changelog = tool::read(&self.root.join("CHANGELOG.md"))?;
        write(
            &folder.join("notes.md"),
            &format!("{}\n", changelog::notes(&changelog, self.version)?),
        )?;
        let compiled = |architecture| self.packages(&self.compile(architecture)?, &downloads);
        let packages: Result<_> = match self.programs {
            [] => Architecture::ALL.into_iter().map(compiled).collect(),
            given => given
                .iter()
                .map(|program| self.packages(program, &downloads))
                .collect(),
        };
        let (debs, rpms): (Vec<PathBuf>, Vec<PathBuf>) = packages?;
        let time = Timestamp::from_second(self.time)?;
        step::timed("make the repositories", || {
            apt::repository(&repository.join("apt"), &debs, self.key, time)?;
            rpm::repository(&repository.join("rpm"), &rpms, self.key, time)
        })?;
        for folder in [&downloads, &repository] {
            self.key.export(&folder.join("skep.asc"))?;
        }
        step::timed("sign the checksums", || self.checksums(&downloads))
    }

    fn compile(&self, architecture: Architecture) -> Result<Program> {
        step::timed(&format!("compile for {}", architecture.debian()), || {
            Program::at(&compile::program(self.root, architecture, self.time)?)
        })
    }

    /// Makes the downloads of one architecture. Returns the paths of the Debian package and of the rpm package.
    fn packages(&self, program: &Program, downloads: &Path) -> Result<(PathBuf, PathBuf)> {
        let architecture = program.architecture;
        let version = self.version.to_string();
        let said = tool::run(program.command().arg("--version"))?;
        ensure!(
            said == format!("skep {version}"),
            "{} is {said}, not skep {version}",
            program.path.display()
        );

        let parts = tool::run(program.command().args(["licences", "--output", "json"]))?;
        let lock = tool::read(&self.root.join("Cargo.lock"))?;
        let sbom = sbom::make(&parts, &lock, self.version, Timestamp::from_second(self.time)?)?;
        write(
            &downloads.join(format!("skep-{version}-{}.cdx.json", architecture.debian())),
            &sbom,
        )?;

        let source = Source {
            root: self.root,
            version: &version,
            label: None,
            output: downloads.to_path_buf(),
            time: Some(self.time),
        };
        let is_quick = !self.programs.is_empty();
        let deb = step::timed("make the Debian package", || {
            package::debian(&source, program, is_quick)
        })?;
        step::timed("make the archive", || package::archive(&source, &deb))?;
        let rpm = step::timed("make the rpm package", || {
            rpm::package(&source, &deb, architecture, self.key, is_quick)
        })?;
        Ok((deb, rpm))
    }

    fn checksums(&self, downloads: &Path) -> Result<()> {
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
