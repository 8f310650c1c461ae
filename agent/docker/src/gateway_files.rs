//! Prepares the two directories that the gateway's container mounts. One holds this agent's binary, and the
//! other holds the socket through which the gateway gets its routes.

use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use skep_common::{FileContext, FileError, default_if_not_found};
use skep_model::gateway::{PROGRAM, SOCKET};

const PROGRAM_NAME: &str = "skep";
/// A link to the running binary. Unlike the binary's path, it stays valid when an upgrade replaces the file.
const RUNNING_BINARY: &str = "/proc/self/exe";

/// Host directories of this node's gateway.
#[derive(Clone, Debug)]
pub struct GatewayFiles {
    /// Holds the binary. An upgrade replaces the binary, and the gateway notices that.
    program_dir: PathBuf,
    /// Accessible only to root, because certificate keys pass through the socket.
    private_dir: PathBuf,
    /// Serializes the installation of the binary.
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

    /// Creates the directories and installs this agent's binary, replacing an older one. Uses a hard link, or
    /// a copy across file systems.
    pub fn prepare(&self) -> Result<(), FileError> {
        self.install(Path::new(RUNNING_BINARY))
    }

    /// Returns a host path of this agent's binary. If the file has been replaced or removed, installs the
    /// running binary and returns that path.
    pub fn binary_path(&self) -> Result<PathBuf, FileError> {
        self.resolve_or_install(Path::new(RUNNING_BINARY))
    }

    fn resolve_or_install(&self, link: &Path) -> Result<PathBuf, FileError> {
        let path = fs::read_link(link).on_file("find", link)?;
        if path.is_file() {
            return Ok(path);
        }
        self.install(link)?;
        Ok(self.program_dir.join(PROGRAM_NAME))
    }

    /// Creates the directories, and installs the binary that `link` points to. `link` is a symlink in
    /// `/proc`, such as [`RUNNING_BINARY`].
    fn install(&self, link: &Path) -> Result<(), FileError> {
        let _guard = self.install_lock.lock();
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
        let installed = self.program_dir.join(PROGRAM_NAME);
        let new = self.program_dir.join("skep.new");
        if is_same_binary(link, &installed) {
            return Ok(());
        }
        default_if_not_found(fs::remove_file(&new)).on_file("remove", &new)?;
        fs::read_link(link)
            .and_then(|path| fs::hard_link(path, &new))
            .or_else(|_| fs::copy(link, &new).map(drop))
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

/// Whether the installed binary is the running one. Compares inodes, or size and mtime if the installed
/// binary is a copy.
fn is_same_binary(current_exe: &Path, installed: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let (Ok(current_exe), Ok(installed)) = (fs::metadata(current_exe), fs::metadata(installed)) else {
        return false;
    };
    (current_exe.dev(), current_exe.ino()) == (installed.dev(), installed.ino())
        || (current_exe.dev() != installed.dev()
            && current_exe.len() == installed.len()
            && current_exe.mtime() <= installed.mtime())
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use super::*;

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
