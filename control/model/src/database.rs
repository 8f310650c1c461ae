//! A database server and its data directory. `agent/docker/src/core/databases.rs` recognizes the servers of a
//! container.

use std::fmt;

/// Servers that read each other's files count as one, such as Redis and Valkey.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Server {
    PostgreSql,
    Redis,
    MySql,
    MongoDb,
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Server::PostgreSql => "PostgreSQL",
            Server::Redis => "Redis",
            Server::MySql => "MySQL",
            Server::MongoDb => "MongoDB",
        })
    }
}

/// The kind of mount that holds a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    /// A volume in Docker's data root, which no other node can have mounted.
    LocalVolume,
    /// A bind mount, or a volume that binds a directory. Its file system may be shared.
    HostDirectory,
    /// A volume on a device or a file server, or in a plugin.
    Other,
}

/// A server that stores its data on a writable mount of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Database {
    pub server: Server,
    /// The data directory as a path of the host. For a volume on a remote device or in a plugin, the path
    /// begins with the device or the volume's name instead.
    pub directory: String,
    /// The mount that holds the directory: the name of a volume, or the source path of a bind mount.
    pub source: String,
    pub storage: Storage,
    /// The container's writable mount above the directory, if the image's `VOLUME` keeps the data out of it.
    pub missed_mount: Option<String>,
    /// The server's files in the directory. Empty if it owns the whole directory.
    pub files: Vec<String>,
}

impl Database {
    /// Whether both servers would overwrite each other's files.
    pub fn conflicts_with(&self, other: &Database) -> bool {
        self.server == other.server
            && self.directory == other.directory
            && (self.files.is_empty() || self.files.iter().any(|file| other.files.contains(file)))
    }
}
