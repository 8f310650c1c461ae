//! A hostile sender cannot reach anything outside the target directory.

use std::fs;
use std::os::unix::fs::MetadataExt;

use tokio::io::{AsyncWriteExt, duplex};

use super::receive;
use crate::core::entry::Kind;
use crate::core::wire::{self, Attributes, Body, Write};
use crate::options::Options;

/// Sends the changes after a symbolic link `up` to the parent and one named `link` to a file there. Returns
/// the receiver's error.
async fn attack(changes: Vec<(&str, Body)>) -> String {
    let base = tempfile::tempdir().unwrap();
    let root = base.path().join("folder");
    let victim = base.path().join("victim");
    fs::create_dir(&root).unwrap();
    fs::write(&victim, "safe").unwrap();
    let state = || {
        let file = fs::metadata(&victim).unwrap();
        let names = fs::read_dir(base.path()).unwrap().count();
        (
            fs::read(&victim).unwrap(),
            file.mode(),
            file.nlink(),
            file.mtime(),
            names,
        )
    };
    let before = state();

    let symlink = |target: &str| {
        Body::Create(Kind {
            target: target.into(),
            ..Kind::new(Kind::SYMLINK)
        })
    };
    let links = [("up", symlink("..")), ("link", symlink("../victim"))];
    let (mut sender, stream) = duplex(1 << 20);
    sender.write_all(&wire::handshake()).await.unwrap();
    // The last message is not a change, so the receiver always ends with an error.
    for (path, change) in links.into_iter().chain(changes).chain([("", Body::Listed(()))]) {
        let frame = wire::encode(path.as_bytes(), change);
        sender.write_u32(frame.len() as u32).await.unwrap();
        sender.write_all(&frame).await.unwrap();
    }
    let options = Options {
        keep_free: 0,
        ..Options::default()
    };
    let error = receive(stream, &root, options).await.unwrap_err();
    assert_eq!(state(), before, "{error}");
    error.to_string()
}

fn write() -> Body {
    Body::Write(Write {
        offset: 0,
        data: b"evil".to_vec(),
    })
}

#[tokio::test(start_paused = true)]
async fn paths_and_links_cannot_escape_root() {
    let file = || Body::Create(Kind::new(Kind::FILE));
    let link = |existing: &str| Body::Link(existing.into());
    let attacks = [
        (vec![("../victim", write())], "not inside the directory"),
        (vec![("/victim", Body::Remove(()))], "not inside the directory"),
        (vec![("hard", link("../victim"))], "does not point inside"),
        (vec![("up/victim", write())], "symbolic links"),
        (vec![("up/victim", Body::Remove(()))], "Not a directory"),
        (vec![("up/new", file())], "Not a directory"),
        (vec![("hard", link("up/victim"))], "Not a directory"),
        (
            vec![("hard", link("link")), ("hard", write())],
            "Invalid argument",
        ),
        (vec![("link", Body::Resize(0))], "Invalid argument"),
        (vec![("link", file())], "File exists"),
        (vec![("", Body::Remove(()))], "No such file"),
        (
            vec![("fifo", Body::Create(Kind::new(0o010_000))), ("fifo", write())],
            "Invalid argument",
        ),
    ];
    for (changes, expected) in attacks {
        let error = attack(changes).await;
        assert!(error.contains(expected), "{error:?} lacks {expected:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn attributes_of_a_symbolic_link_stay_on_the_link() {
    let own = tempfile::tempfile().unwrap().metadata().unwrap();
    let attributes = Attributes {
        mode: 0o4777,
        owner: own.uid(),
        group: own.gid(),
        ..Attributes::default()
    };
    let error = attack(vec![("link", Body::Attributes(attributes))]).await;
    assert!(error.contains("not a change of a file"), "{error}");
}
