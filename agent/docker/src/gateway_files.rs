//! Prepares the two directories that the gateway's container mounts. One holds the program `skep-gateway`, and
//! the other holds the socket through which the gateway gets its routes.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use skep_common::{FileContext, FileError, chain, default_if_not_found};
use skep_model::gateway::{PROGRAM, SOCKET};
use skep_process::installed::Program;

const AGENT_NAME: &str = "skep";
/// A link to the running binary. Unlike the binary's path, it stays valid when an upgrade replaces the file.
const RUNNING_BINARY: &str = "/proc/self/exe";

/// Host directories of this node's gateway.
#[derive(Clone, Debug)]
pub struct GatewayFiles {
    /// Holds the gateway's program. An upgraded agent replaces the program, and the gateway notices that.
    program_dir: PathBuf,
    /// Accessible only to root, because certificate keys pass through the socket.
    private_dir: PathBuf,
    /// Serializes the installation of programs.
    install_lock: Arc<Mutex<()>>,
}

impl GatewayFiles {
    pub fn new(state_dir: &Path, run_dir: &Path) -> GatewayFiles {
        GatewayFiles {
            program_dir: state_dir.join("gateway"),
            private_dir: run_dir.join("gateway"),
            install_lock: Arc::default(),
        }
    }

    /// The socket's directory, which the container mounts.
    fn shared_dir(&self) -> PathBuf {
        self.private_dir.join("shared")
    }

    pub fn socket(&self) -> PathBuf {
        self.shared_dir().join("feed.sock")
    }

    /// Creates the directories for the socket, and upgrades a running gateway to this agent's version. If
    /// this agent has no program for the gateway, a running gateway keeps its own, and can still get routes.
    ///
    /// # Errors
    /// A directory or the program cannot be written.
    pub fn prepare(&self) -> Result<(), FileError> {
        match Program::Gateway.open() {
            Ok(program) => self.install(&program.link(), Program::Gateway.name()),
            Err(error) => {
                tracing::warn!(error = %chain(&error), "cannot install the gateway's program");
                self.create_dirs()
            }
        }
    }

    /// Creates the directories and installs the gateway's program, for a new container.
    ///
    /// # Errors
    /// This agent has no program for the gateway, or a directory or the program cannot be written.
    pub fn prepare_for_container(&self) -> anyhow::Result<()> {
        Ok(self.install(&Program::Gateway.open()?.link(), Program::Gateway.name())?)
    }

    /// Returns a host path of this agent's binary, for the containers of `skep test`. If the file has been
    /// replaced or removed, installs the running binary and returns that path.
    pub fn binary_path(&self) -> Result<PathBuf, FileError> {
        self.resolve_or_install(Path::new(RUNNING_BINARY))
    }

    fn resolve_or_install(&self, link: &Path) -> Result<PathBuf, FileError> {
        let path = fs::read_link(link).on_file("find", link)?;
        if path.is_file() {
            return Ok(path);
        }
        self.install(link, AGENT_NAME)?;
        Ok(self.program_dir.join(AGENT_NAME))
    }

    fn create_dirs(&self) -> Result<(), FileError> {
        for (dir, mode) in [
            (&self.program_dir, 0o755),
            (&self.private_dir, 0o700),
            (&self.shared_dir(), 0o755),
        ] {
            let created = DirBuilder::new().recursive(true).mode(mode).create(dir);
            created
                .and_then(|()| fs::set_permissions(dir, Permissions::from_mode(mode)))
                .on_file("create", dir)?;
        }
        Ok(())
    }

    /// Creates the directories, and installs the binary that `link` points to, replacing an older one. `link`
    /// is a symlink in `/proc`, such as [`RUNNING_BINARY`]. Uses a hard link if possible, and a copy otherwise.
    fn install(&self, link: &Path, name: &str) -> Result<(), FileError> {
        let _guard = self.install_lock.lock();
        self.create_dirs()?;
        let installed = self.program_dir.join(name);
        let new = installed.with_extension("new");
        if is_same_binary(link, &installed) {
            return Ok(());
        }
        default_if_not_found(fs::remove_file(&new)).on_file("remove", &new)?;
        fs::read_link(link)
            .and_then(|path| fs::hard_link(path, &new))
            .or_else(|_| copy_with_mtime(link, &new))
            .on_file("copy the program to", &new)?;
        fs::rename(&new, &installed).on_file("install", &installed)
    }

    /// Returns the entries for `HostConfig.Binds`.
    pub fn binds(&self) -> [String; 2] {
        let parent_dir = |path: &str| {
            Path::new(path)
                .parent()
                .unwrap_or(Path::new("/"))
                .display()
                .to_string()
        };
        [
            format!("{}:{}:ro", self.program_dir.display(), parent_dir(PROGRAM)),
            format!("{}:{}:ro", self.shared_dir().display(), parent_dir(SOCKET)),
        ]
    }
}

/// Copies a file and its modification time, by which [`is_same_binary`] recognizes the copy.
fn copy_with_mtime(source: &Path, target: &Path) -> io::Result<()> {
    fs::copy(source, target)?;
    fs::File::open(target)?.set_modified(fs::metadata(source)?.modified()?)
}

/// Whether the installed binary is the one at `source`. Compares inodes, or size and mtime if the installed
/// binary is a copy.
fn is_same_binary(source: &Path, installed: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let (Ok(source), Ok(installed)) = (fs::metadata(source), fs::metadata(installed)) else {
        return false;
    };
    (source.dev(), source.ino()) == (installed.dev(), installed.ino())
        || (source.dev() != installed.dev()
            && source.len() == installed.len()
            && source.mtime() == installed.mtime())
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn the_container_finds_the_program_under_its_installed_name() {
        assert!(Path::new(PROGRAM).ends_with(Program::Gateway.name()));
    }

    /// A test program has no `skep-gateway` beside it.
    #[test]
    fn a_missing_program_fails_a_new_container_but_not_the_socket() {
        let dir = tempfile::tempdir().unwrap();
        let files = GatewayFiles::new(&dir.path().join("state"), &dir.path().join("run"));
        files.prepare().unwrap();
        assert!(files.shared_dir().is_dir());
        let error = files.prepare_for_container().unwrap_err().to_string();
        assert!(error.ends_with("/skep-gateway is not installed"), "{error}");
    }

    /// A package gives its files the time of the release, which may precede the previous installation.
    #[test]
    fn an_upgrade_of_the_same_size_replaces_a_copy() {
        let dir = tempfile::tempdir().unwrap();
        let files = GatewayFiles::new(&dir.path().join("state"), &dir.path().join("run"));
        let other_file_system = tempfile::tempdir_in("/dev/shm").unwrap();
        for (version, released) in [("0.1.0", 1000), ("0.1.1", 2000)] {
            let binary = other_file_system.path().join(version);
            fs::write(&binary, version).unwrap();
            let open = fs::File::open(&binary).unwrap();
            open.set_modified(UNIX_EPOCH + Duration::from_secs(released))
                .unwrap();
            let link = PathBuf::from(format!("/proc/self/fd/{}", open.as_raw_fd()));
            files.install(&link, "program").unwrap();
            let installed = files.program_dir.join("program");
            assert_eq!(fs::read_to_string(&installed).unwrap(), version);
            assert!(is_same_binary(&link, &installed));
        }
    }

    #[test]
    fn replaced_binary_is_still_installed() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let files = GatewayFiles::new(&root.join("state"), &root.join("run"));
        let binary = root.join("skep");
        fs::write(&binary, "running").unwrap();
        let open = fs::File::open(&binary).unwrap();
        let link = PathBuf::from(format!("/proc/self/fd/{}", open.as_raw_fd()));
        assert_eq!(files.resolve_or_install(&link).unwrap(), binary);

        fs::remove_file(&binary).unwrap();
        fs::write(&binary, "newer").unwrap();
        let installed = files.resolve_or_install(&link).unwrap();
        assert_eq!(fs::read_to_string(installed).unwrap(), "running");
    }
}
