//! Finds and opens the programs that `skep` starts. They are in `../lib/skep` if `skep` is in a directory
//! named `bin`, as in the package. If no such directory exists, they are beside `skep`, as cargo leaves them.
//!
//! The agent opens the programs when it starts, and from then on uses the open files. So it keeps starting
//! programs of its own version after a package has replaced or removed them.
//!
//! A program may be missing, or have another version if the agent starts while a package is being unpacked.
//! The agent then runs without that program, and tries to open it again at each use.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use skep_common::chain;

/// How long a program may take to print its version. The limit is generous, because a host that boots is busy.
const VERSION_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_VERSION_BYTES: u64 = 256;

static OPENED: [OnceLock<OpenProgram>; Program::ALL.len()] = [const { OnceLock::new() }; Program::ALL.len()];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    Gateway,
    VolumeWorker,
    Migrate,
}

#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    #[error("cannot find the directory of Skep's programs")]
    Directory(#[source] io::Error),
    #[error("the program {0} is not installed")]
    Missing(PathBuf),
    #[error("cannot start the program {path}")]
    Start { path: PathBuf, source: io::Error },
    #[error(
        "the program {path} does not belong to this version of Skep: it reports {found:?}, not {expected:?}"
    )]
    Version {
        path: PathBuf,
        found: String,
        expected: String,
    },
}

impl Program {
    pub const ALL: [Program; 3] = [Program::Gateway, Program::VolumeWorker, Program::Migrate];

    /// The name of the program's file.
    pub const fn name(self) -> &'static str {
        match self {
            Program::Gateway => "skep-gateway",
            Program::VolumeWorker => "skep-volume-worker",
            Program::Migrate => "skep-migrate",
        }
    }

    /// Returns the open program. After the first success, this returns the same file and does no I/O. Until
    /// then, it blocks while the program prints its version.
    ///
    /// # Errors
    /// The program is missing, cannot be started, prints no version in time, or has another version than this
    /// process.
    pub fn open(self) -> Result<&'static OpenProgram, ProgramError> {
        let slot = &OPENED[self as usize];
        if let Some(opened) = slot.get() {
            return Ok(opened);
        }
        let skep = std::env::current_exe().map_err(ProgramError::Directory)?;
        let path = directory(&skep).join(self.name());
        let expected = format!("{} {}", self.name(), skep_common::version::get());
        let opened = OpenProgram::new(path, &expected)?;
        Ok(slot.get_or_init(|| opened))
    }
}

/// Opens all programs, and logs those that cannot be used.
pub fn open_all() {
    for error in Program::ALL
        .into_iter()
        .filter_map(|program| program.open().err())
    {
        tracing::warn!(error = %chain(&error), "what needs this program will fail");
    }
}

/// The directory of the programs that belong to the program `skep` at this path.
fn directory(skep: &Path) -> PathBuf {
    let dir = skep.parent().unwrap_or(skep);
    let packaged = dir.with_file_name("lib").join("skep");
    match dir.ends_with("bin") && packaged.is_dir() {
        true => packaged,
        false => dir.to_path_buf(),
    }
}

/// An open program of this version of Skep.
#[derive(Debug)]
pub struct OpenProgram {
    path: PathBuf,
    file: File,
}

impl OpenProgram {
    /// Opens the file, and checks that the first line of its `--version` is `expected`.
    fn new(path: PathBuf, expected: &str) -> Result<OpenProgram, ProgramError> {
        let opened = match File::open(&path) {
            Ok(file) => OpenProgram { path, file },
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(ProgramError::Missing(path)),
            Err(source) => return Err(ProgramError::Start { path, source }),
        };
        // Ask the open file, because its path may already name another one.
        let mut command = opened.command();
        command.arg("--version");
        let path = opened.path.clone();
        match first_line(command, VERSION_TIMEOUT) {
            Ok(found) if found == expected => Ok(opened),
            Ok(found) => Err(ProgramError::Version {
                path,
                found,
                expected: expected.to_string(),
            }),
            Err(source) => Err(ProgramError::Start { path, source }),
        }
    }

    /// The path at which the program was opened. It may now name another file, or none.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A link to the open file in `/proc`. It is valid only in this process, and in its children until their
    /// `exec`.
    pub fn link(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.file.as_raw_fd()).into()
    }

    /// A command that starts the open file.
    pub fn command(&self) -> Command {
        let mut command = Command::new(self.link());
        command.arg0(self.path.file_name().unwrap_or_default());
        command
    }
}

/// Returns the first line that the command prints, and kills the command. Fails if the command stays silent for
/// `timeout`.
fn first_line(mut command: Command, timeout: Duration) -> io::Result<String> {
    // Unlike a pipe, a socket has a timeout for reads.
    let (reader, writer) = UnixStream::pair()?;
    reader.set_read_timeout(Some(timeout))?;
    command.stdin(Stdio::null()).stderr(Stdio::null());
    let mut child = command.stdout(OwnedFd::from(writer)).spawn()?;
    // The command holds a copy of `writer`, which would hide the end of the output.
    drop(command);
    let mut line = Vec::new();
    let read = BufReader::new(reader.take(MAX_VERSION_BYTES)).read_until(b'\n', &mut line);
    child.kill()?;
    child.wait()?;
    match read {
        Ok(_) => Ok(String::from_utf8_lossy(&line).trim_end().to_string()),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            let text = format!("it printed no version within {timeout:?}");
            Err(io::Error::new(io::ErrorKind::TimedOut, text))
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Installs a copy of `source` by rename, as a package does, and returns its version line. `cp` writes the
    /// file: another test's child could inherit a descriptor of this process, and cause `ETXTBSY`.
    fn install(source: &str, path: &Path) -> String {
        let new = path.with_extension("new");
        assert!(
            Command::new("cp")
                .arg(source)
                .arg(&new)
                .status()
                .unwrap()
                .success()
        );
        std::fs::rename(new, path).unwrap();
        let output = Command::new(path).arg("--version").output().unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        printed.lines().next().unwrap().to_string()
    }

    #[test]
    fn programs_are_in_lib_or_beside_skep() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        std::fs::create_dir_all(path("usr/lib/skep")).unwrap();
        for (skep, expected) in [
            ("usr/bin/skep", "usr/lib/skep"),
            ("usr/bin/skep (deleted)", "usr/lib/skep"),
            ("usr/cabin/skep", "usr/cabin"),
            (".cargo/bin/skep", ".cargo/bin"),
            ("target/debug/skep", "target/debug"),
        ] {
            assert_eq!(directory(&path(skep)), path(expected));
        }
    }

    #[test]
    fn an_open_program_survives_its_replacement_and_removal() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("true");
        let opened = OpenProgram::new(path.clone(), &install("/bin/true", &path)).unwrap();
        install("/bin/false", &path);
        assert!(opened.command().status().unwrap().success());
        std::fs::remove_file(&path).unwrap();
        assert!(opened.command().status().unwrap().success());
    }

    #[test]
    fn a_program_that_hangs_is_killed() {
        let mut command = Command::new("sleep");
        command.arg("infinity");
        let error = first_line(command, Duration::from_millis(10)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn errors_name_the_file_and_both_versions() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("true");
        let error = || chain(&OpenProgram::new(path.clone(), "true 0.0").unwrap_err());
        let shown = path.display();
        assert_eq!(error(), format!("the program {shown} is not installed"));
        std::fs::write(&path, "").unwrap();
        assert_eq!(
            error(),
            format!("cannot start the program {shown}: permission denied")
        );
        let version = install("/bin/true", &path);
        let error = error();
        assert!(
            error.starts_with(&format!("the program {shown} does not belong")),
            "{error}"
        );
        assert!(
            error.ends_with(&format!("{version:?}, not \"true 0.0\"")),
            "{error}"
        );
    }
}
