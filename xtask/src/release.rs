//! `cargo xtask release VERSION`: checks that a release may be made, commits the version, makes all files,
//! tests the packaged programs, and sets the tag. If the tag exists already, the command only makes and tests
//! the files again. `docs/contributing/release.md` is the manual.
//!
//! All work happens in a temporary checkout (`release/git.rs`). The branch, the tag and `target/dist/VERSION`
//! change only after the tests have passed. A failed run leaves the checkout, so that the next run reuses
//! its commit, its builds and its test results.

mod apt;
mod artifacts;
pub mod baseline;
mod changelog;
mod checks;
mod commit;
pub mod compile;
mod git;
mod key;
mod rpm;
mod sbom;
pub mod test_key;
mod tool;
mod verify;
mod version;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use skep_tests::{target_dir, workspace};

use self::artifacts::ReleaseInputs;
use self::checks::RepoState;
use self::git::Git;
use self::key::Key;
use self::version::Version;
use crate::architecture::{Architecture, Program};
use crate::package::MAINTAINER;
use crate::setup::{self, Purpose};

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The version to release, such as 1.2.0
    version: Version,
    /// The GnuPG key that signs the release: its fingerprint or its address
    #[arg(long, env = "SKEP_RELEASE_KEY")]
    key: String,
    /// Packages this program with light compression, and compiles and tests nothing. Meant for a rehearsal in a
    /// scratch clone. Repeat the option for the other architecture
    #[arg(long = "program", value_name = "PATH")]
    programs: Vec<PathBuf>,
    /// Does not test the programs. Only for making the files of an existing tag again
    #[arg(long)]
    no_test: bool,
}

/// Makes the release in `target/dist/VERSION`.
///
/// # Errors
/// When a check or a step fails. The branch and the tags are then unchanged.
pub fn run(options: &Options) -> Result<()> {
    let version = options.version;
    let git = Git::new(workspace());
    let state = repo_state(&git, version)?;
    checks::check(version, &state)?;
    crate::advisories::print_age()?;
    let is_new = state.tagged.is_none();
    ensure!(
        !(is_new && options.no_test),
        "--no-test needs the tag {}: a new release is always tested",
        version.tag()
    );
    let with_tests = !options.no_test && options.programs.is_empty();
    if with_tests {
        crate::host::check(crate::host::NODES, false)?;
    }
    let dist = std::path::absolute(target_dir().join("dist"))?;
    let dir = dist.join(version.to_string());
    ensure!(
        !dir.exists(),
        "{} exists already: move it away first",
        dir.display()
    );
    let _lock = lock(&dist)?;
    setup::run(Purpose::RELEASE, false)?;
    let programs = options.programs.iter().map(|path| Program::from_path(path));
    let programs: Vec<Program> = programs.collect::<Result<_>>()?;
    Architecture::ALL
        .into_iter()
        .try_for_each(setup::install_cross_compiler)?;

    let checkout_dir = dist.join("checkout");
    let can_sign = |time| Key::find(&options.key, None, time).is_ok();
    let checkout = match is_new {
        true => commit::check_out(
            &git,
            &checkout_dir,
            &state.head,
            version,
            Timestamp::now(),
            can_sign,
        )?,
        false => git.checkout(&checkout_dir, &state.head)?,
    };
    let time = checkout.commit_time()?;
    let key = Key::find(&options.key, None, time)?;
    let staging = checkout.root().join("target/dist");
    let contents = ReleaseInputs {
        root: checkout.root(),
        version,
        time,
        key: &key,
        programs: &programs,
    };
    contents.build(&staging)?;
    if with_tests {
        verify::run(&checkout, &staging.join("downloads"), version)?;
    }

    if is_new {
        git.tag_and_fast_forward(&state.head, &checkout.head()?, version, key.fingerprint())?;
    }
    fs::rename(&staging, &dir).with_context(|| {
        format!(
            "move the files to {}; the tag is set, so run this command again",
            dir.display()
        )
    })?;
    println!("Skep {version} is in {}", dir.display());
    if is_new {
        println!(
            "Nothing is published yet. Next: git push --atomic origin HEAD {}",
            version.tag()
        );
    }
    checkout.remove()
}

fn repo_state(git: &Git, version: Version) -> Result<RepoState> {
    let passed = target_dir().join("passed");
    Ok(RepoState {
        maintainer: MAINTAINER.to_string(),
        uncommitted: git.uncommitted()?,
        head: git.head()?,
        tagged: git.tagged_commit(version)?,
        ci_passed: passed.exists() && tool::read(&passed)?.trim() == git.tree()?,
        manifest_version: version::read_from_manifest(&tool::read(&git.root().join("Cargo.toml"))?)?,
        changelog: tool::read(&git.root().join("CHANGELOG.md"))?,
    })
}

/// Keeps a second release from using the same temporary checkout. The lock lasts until the returned file is
/// closed.
fn lock(dist: &Path) -> Result<File> {
    fs::create_dir_all(dist).with_context(|| format!("make {}", dist.display()))?;
    let file = File::open(dist).with_context(|| format!("open {}", dist.display()))?;
    file.try_lock()
        .with_context(|| format!("lock {}: is another release running?", dist.display()))?;
    Ok(file)
}
