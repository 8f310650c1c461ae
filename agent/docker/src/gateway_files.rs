//! Prepares the two directories that the gateway's container mounts. One holds this agent's binary, and the other holds the socket through which the gateway gets its routes.

use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use skep_common::{FileContext, FileError, or_empty};

/// Paths inside the container.
pub const PROGRAM: &str = "/program/skep";
pub const SOCKET: &str = "/run/skep-gateway/feed.sock";

const NAME: &str = "skep";

/// Host directories of this node's gateway.
#[derive(Clone, Debug)]
pub struct GatewayFiles {
    /// Holds the binary. An upgrade replaces the binary, and the gateway notices that.
    program: PathBuf,
    /// Accessible only to root, because certificate keys pass through the socket.
    private: PathBuf,
    /// Serializes the installation of the binary.
    turn: Arc<Mutex<()>>,
}

impl GatewayFiles {
    pub fn new(state_dir: &Path, run_dir: &Path) -> GatewayFiles {
        GatewayFiles {
            program: state_dir.join("gateway"),
            private: run_dir.join("gateway"),
            turn: Arc::default(),
        }
    }

    /// The socket's directory, which the container mounts.
    fn shared(&self) -> PathBuf {
        self.private.join("shared")
    }

    pub fn socket(&self) -> PathBuf {
        self.shared().join("feed.sock")
    }

    /// Creates the directories and installs this agent's binary, replacing an older one. Uses a hard link, or a copy across file systems.
    pub fn prepare(&self) -> Result<(), FileError> {
        let _turn = self.turn.lock();
        for (folder, mode) in [
            (&self.program, 0o755),
            (&self.private, 0o700),
            (&self.shared(), 0o755),
        ] {
            let made = DirBuilder::new().recursive(true).mode(mode).create(folder);
            made.and_then(|()| fs::set_permissions(folder, Permissions::from_mode(mode)))
                .on_file("make", folder)?;
        }
        let own = std::env::current_exe().on_file("find", "/proc/self/exe")?;
        let (there, new) = (self.program.join(NAME), self.program.join("skep.new"));
        if is_same(&own, &there) {
            return Ok(());
        }
        or_empty(fs::remove_file(&new)).on_file("remove", &new)?;
        fs::hard_link(&own, &new)
            .or_else(|_| fs::copy(&own, &new).map(drop))
            .on_file("copy the program to", &new)?;
        fs::rename(&new, &there).on_file("put in place", &there)
    }

    /// For `HostConfig.Binds`.
    pub fn binds(&self) -> [String; 2] {
        let folder = |path: &str| {
            Path::new(path)
                .parent()
                .unwrap_or(Path::new("/"))
                .display()
                .to_string()
        };
        [
            format!("{}:{}:ro", self.program.display(), folder(PROGRAM)),
            format!("{}:{}:ro", self.shared().display(), folder(SOCKET)),
        ]
    }
}

/// Compares inodes, or size and mtime if the binary is a copy.
fn is_same(own: &Path, there: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let (Ok(own), Ok(there)) = (fs::metadata(own), fs::metadata(there)) else {
        return false;
    };
    (own.dev(), own.ino()) == (there.dev(), there.ino())
        || (own.dev() != there.dev() && own.len() == there.len() && own.mtime() <= there.mtime())
}
