//! Tests how `local/data_dirs.rs` installs copies and retains data, with real directories. Each step is
//! interrupted at every Docker request, and is then repeated or undone.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};

use skep_docker::engine::Engine;
use skep_model::MoveAssignment;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;

use crate::local::data_dirs::Store;
use crate::local::paths::VolumePaths;

const NO_CONTAINERS: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\n[]";

/// A node with the directories `a` and `b`, which hold `old`.
struct Node {
    root: TempDir,
    store: Store,
    item: MoveAssignment,
    /// One Docker request fails when this reaches 0.
    failure_countdown: Arc<AtomicIsize>,
}

impl Node {
    fn new() -> Node {
        let root = tempfile::tempdir().unwrap();
        let socket = root.path().join("engine.sock");
        let failure_countdown = Arc::new(AtomicIsize::new(-1));
        let listener = UnixListener::bind(&socket).unwrap();
        let left = failure_countdown.clone();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
                if left.fetch_sub(1, Ordering::Relaxed) != 0 {
                    stream.write_all(NO_CONTAINERS).await.unwrap();
                }
            }
        });
        let dirs = ["a", "b"].map(|name| root.path().join("data").join(name));
        dirs.iter().for_each(|dir| fill(dir.clone(), "old"));
        let item = MoveAssignment {
            id: "m".into(),
            volumes: dirs.iter().map(|dir| dir.display().to_string()).collect(),
            ..MoveAssignment::default()
        };
        let store = Store {
            engine: Engine::new(socket),
            state_dir: PathBuf::new(),
        };
        Node {
            root,
            store,
            item,
            failure_countdown,
        }
    }

    /// A target that has received `new` for both directories.
    fn target() -> Node {
        let node = Node::new();
        for (number, volume) in node.item.volumes.iter().enumerate() {
            fill(VolumePaths::new(volume.into(), "m", number).incoming_dir(), "new");
        }
        node
    }

    fn break_after(&self, requests: isize) {
        self.failure_countdown.store(requests, Ordering::Relaxed);
    }

    /// Each directory as `NAME=CONTENT`, without the time in the name.
    fn contents(&self) -> String {
        let entries = fs::read_dir(self.root.path().join("data"))
            .unwrap()
            .map(Result::unwrap);
        let read = |entry: fs::DirEntry| {
            let name = entry
                .file_name()
                .into_string()
                .unwrap()
                .replace("-19700101-000000", "");
            (
                name,
                fs::read_to_string(entry.path().join("file")).unwrap_or_default(),
            )
        };
        let all: BTreeMap<String, String> = entries.map(read).collect();
        let all: Vec<String> = all
            .iter()
            .map(|(name, content)| format!("{name}={content}"))
            .collect();
        all.join(" ")
    }
}

fn fill(dir: PathBuf, content: &str) {
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("file"), content).unwrap();
}

#[tokio::test]
async fn interrupted_install_is_completed() {
    for requests in 0..3 {
        let node = Node::target();
        assert!(!node.store.has_all(&node.item).await.unwrap());
        node.break_after(requests);
        assert_eq!(node.store.install(&node.item).await.is_ok(), requests == 2);
        assert!(node.store.has_all(&node.item).await.unwrap());
        node.break_after(-1);
        node.store.install(&node.item).await.unwrap();
        for _ in 0..2 {
            assert_eq!(node.store.clean_up(&node.item, true).await.unwrap().len(), 2);
            assert_eq!(node.contents(), "a=new a.replaced=old b=new b.replaced=old");
        }
    }
}

#[tokio::test]
async fn failed_move_restores_old_data_and_keeps_installed_copies() {
    let outcomes = [
        "a=old b=old",
        "a=old a.unused=new b=old",
        "a=old a.unused=new b=old b.unused=new",
    ];
    for (installed, outcome) in (0..).zip(outcomes) {
        for undone in 0..=installed {
            let node = Node::target();
            node.break_after(installed);
            assert_eq!(node.store.install(&node.item).await.is_ok(), installed == 2);
            node.break_after(undone);
            assert_eq!(
                node.store.clean_up(&node.item, false).await.is_ok(),
                undone == installed
            );
            node.break_after(-1);
            node.store.clean_up(&node.item, false).await.unwrap();
            assert_eq!(node.contents(), outcome);
        }
    }
}

#[tokio::test]
async fn the_source_retains_its_data_only_once() {
    let node = Node::new();
    node.break_after(1);
    assert!(node.store.retain_data(&node.item).await.is_err());
    assert_eq!(node.store.retain_data(&node.item).await.unwrap().len(), 2);
    assert_eq!(node.contents(), "a.moved=old b.moved=old");
    // The data has come back. Managers that were restored from a backup request the same step again.
    fill(PathBuf::from(&node.item.volumes[0]), "new");
    node.store.retain_data(&node.item).await.unwrap();
    assert_eq!(node.contents(), "a=new a.moved=old b.moved=old");
}

#[tokio::test]
async fn data_is_never_renamed_onto_other_data() {
    let node = Node::target();
    fill(
        format!("{}.replaced-19700101-000000", node.item.volumes[0]).into(),
        "other",
    );
    assert!(!node.store.install(&node.item).await.unwrap_err().is_transient);
    assert!(node.contents().contains("a=old a.replaced=other b=old"));
}

#[tokio::test]
async fn copy_with_symlink_at_mount_point_is_not_installed() {
    let mut node = Node::new();
    let live = PathBuf::from(&node.item.volumes[0]);
    let paths = VolumePaths::new(live.clone(), "m", 0);
    fs::create_dir_all(paths.incoming_dir()).unwrap();
    std::os::unix::fs::symlink("/", paths.incoming_dir().join("db")).unwrap();
    node.item.needed_paths = vec![format!("{}/db", live.display())];
    let refused = node.store.install(&node.item).await.unwrap_err();
    assert!(
        refused
            .text
            .ends_with("/a/db, which leads through a symbolic link"),
        "{refused:?}"
    );
    assert!(!paths.complete_marker().exists() && !live.join("db").exists());
}
