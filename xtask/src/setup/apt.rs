//! Installs and downloads Debian packages. `install.sh` is the part that runs as root.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use skep_tests::{programs, workspace};

use crate::{root, step};

/// Lists the packages of an installation while dpkg runs.
const JOURNAL: &str = "/var/lib/skep-xtask-packages";
const OPTIONS: [&str; 3] = ["--quiet", "--yes", "--no-install-recommends"];
/// Together, these give the five minutes for which `install.sh` waits for dpkg's lock.
const LOCK_RETRIES: u32 = 30;
const LOCK_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Fedora and Arch have packages of apt too, but no database for it.
pub fn is_available() -> bool {
    programs::find("apt-get").is_ok() && Path::new("/etc/debian_version").exists()
}

/// Refreshes the package lists, once for each command.
pub fn refresh() -> Result<()> {
    static IS_FRESH: Mutex<bool> = Mutex::new(false);
    let mut is_fresh = IS_FRESH.lock();
    if !*is_fresh {
        root::authorize("get missing packages with apt")?;
        let update = || step::run_quiet("refresh the package lists", &mut root::command(apt("update")));
        // An unrelated source may be broken. If the lists are too old, the download fails.
        if let Err(error) = retry_while_locked(update, LOCK_RETRY_DELAY) {
            step::print_line(&format!("    warning: {error:#}"));
        }
        *is_fresh = true;
    }
    Ok(())
}

/// A machine often refreshes its lists and downloads upgrades just after it has booted. apt cannot wait for
/// those locks, and has no exit code for them.
fn retry_while_locked(mut run: impl FnMut() -> Result<()>, delay: Duration) -> Result<()> {
    for _ in 0..LOCK_RETRIES {
        match run() {
            Err(error) if error.to_string().contains("E: Could not get lock") => {
                step::print_line("    waiting for another program that uses apt");
                std::thread::sleep(delay);
            }
            result => return result,
        }
    }
    run()
}

/// Replaces each `a|b` with `a` if this release has such a package, and otherwise with `b`.
pub fn resolve(packages: &[&'static str]) -> Vec<&'static str> {
    let exists = |name| {
        let output = Command::new("apt-cache").args(["show", name]).output();
        output.is_ok_and(|output| output.stdout.starts_with(b"Package:"))
    };
    let choose = |package: &&'static str| match package.split_once('|') {
        Some((first, _)) if exists(first) => first,
        Some((_, second)) => second,
        None => package,
    };
    packages.iter().map(choose).collect()
}

/// Returns the first dependency of `package`.
pub fn first_dependency(package: &str) -> Result<String> {
    let output = Command::new("apt-cache")
        .args(["depends", package])
        .env("LC_ALL", "C")
        .output()?;
    let text = String::from_utf8(output.stdout)?;
    let name = text
        .lines()
        .find_map(|line| line.trim().strip_prefix("Depends: "));
    Ok(name
        .with_context(|| format!("apt has no package {package}"))?
        .into())
}

/// Whether apt can install these packages without removing any.
pub fn can_install(packages: &[&str]) -> bool {
    let options = ["--simulate", "--no-remove", "--no-upgrade"];
    let output = apt("install").args(options).args(packages).output();
    output.is_ok_and(|output| output.status.success())
}

/// Returns the packages of the groups that can be installed together. Earlier groups win.
pub fn without_conflicts<'a>(groups: &[Vec<&'a str>], can_install: impl Fn(&[&str]) -> bool) -> Vec<&'a str> {
    if groups.is_empty() || can_install(&groups.concat()) {
        return groups.concat();
    }
    groups.iter().fold(Vec::new(), |accepted, group| {
        let more = [&accepted[..], group].concat();
        if can_install(&more) { more } else { accepted }
    })
}

/// Downloads packages into apt's cache. Unlike [`install`], this stops at Ctrl-C. Needs [`refresh`].
pub fn download(packages: &[&str]) -> Result<()> {
    if packages.is_empty() {
        return Ok(());
    }
    let download = || {
        let mut apt = apt("install");
        apt.args(["--download-only", "--no-remove", "--no-upgrade"]);
        apt.args(packages);
        step::run_quiet("download packages", &mut root::command(apt))
    };
    retry_while_locked(download, LOCK_RETRY_DELAY)
}

/// Installs packages, but neither starts nor enables their services. Needs [`refresh`].
pub fn install(packages: &[&str]) -> Result<()> {
    if packages.is_empty() {
        return Ok(());
    }
    let mut shell = Command::new("bash");
    shell.arg(workspace().join("xtask/src/setup/install.sh"));
    shell.arg(JOURNAL).args(packages);
    step::run_quiet("install packages", &mut root::command(shell))
}

pub fn was_interrupted() -> bool {
    Path::new(JOURNAL).exists()
}

/// Completes an installation that a power cut or SIGKILL has interrupted.
pub fn repair() -> Result<()> {
    let packages = match fs::read_to_string(JOURNAL) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        result => result.with_context(|| format!("read {JOURNAL}"))?,
    };
    step::print_line("    an earlier installation was interrupted, and is completed now");
    refresh()?;
    install(&Vec::from_iter(packages.split_whitespace()))
}

/// Replaces `tree` with the files of `packages`, and of their dependencies that are not installed. Runs no
/// package scripts. The tree appears only when it is complete. Needs [`refresh`].
pub fn unpack(packages: &[&str], tree: &Path) -> Result<()> {
    let scratch = tree.with_added_extension("partial");
    for old in [&scratch, tree].into_iter().filter(|path| path.exists()) {
        fs::remove_dir_all(old).with_context(|| format!("remove {}", old.display()))?;
    }
    fs::create_dir_all(scratch.join("partial")).with_context(|| format!("make {}", scratch.display()))?;
    let mut download = apt("install");
    download.args([
        "--download-only",
        "--reinstall",
        "--allow-change-held-packages",
        "-oDebug::NoLocking=1",
    ]);
    download.arg(format!("-oDir::Cache::Archives={}", scratch.display()));
    step::run_quiet("download packages", download.args(packages))?;
    // Another C library would not match this machine's dynamic linker.
    let script = r#"rm -f libc6* libc-*; for file in *.deb; do dpkg-deb --extract "$file" tree; done"#;
    step::run_quiet(
        "unpack packages",
        Command::new("sh").args(["-ec", script]).current_dir(&scratch),
    )?;
    fs::rename(scratch.join("tree"), tree).with_context(|| format!("make {}", tree.display()))?;
    fs::remove_dir_all(&scratch).with_context(|| format!("remove {}", scratch.display()))
}

fn apt(action: &str) -> Command {
    let mut command = Command::new("apt-get");
    command.arg(action).args(OPTIONS).env("LC_ALL", "C");
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_held_lock_is_waited_for() {
        let run = |error: &'static str, failures: u32| {
            let mut failures = 0..failures;
            let update = || failures.next().map_or(Ok(()), |_| Err(anyhow::anyhow!(error)));
            retry_while_locked(update, Duration::ZERO)
        };
        let locked = "E: Could not get lock /var/lib/apt/lists/lock. It is held by process 7 (apt-get)";
        assert!(run(locked, LOCK_RETRIES).is_ok());
        assert!(run(locked, LOCK_RETRIES + 1).is_err());
        assert!(run("E: Failed to fetch", 1).is_err());
    }

    #[test]
    fn a_conflict_leaves_out_only_its_group() {
        let groups = [vec!["a"], vec!["b", "c"], vec!["d"]];
        assert_eq!(without_conflicts(&groups, |_| true), ["a", "b", "c", "d"]);
        let can_install = |packages: &[&str]| !(packages.contains(&"a") && packages.contains(&"c"));
        assert_eq!(without_conflicts(&groups, can_install), ["a", "d"]);
    }
}
