//! A hostile source cannot make the standby exceed its limits.

use tokio::io::{AsyncWriteExt, duplex};
use tokio::sync::watch;

use super::run_standby;
use crate::core::entry::Kind;
use crate::core::wire::{self, Attributes, Body, Extent, MAX_XATTRS, Xattr};
use crate::error::Error;
use crate::options::Options;

/// Sends the changes to a new standby, and returns its error.
async fn send(changes: Vec<(String, Body)>, options: Options) -> Error {
    let location = tempfile::tempdir().unwrap();
    let (mut source, stream) = duplex(1 << 20);
    source.write_all(&wire::handshake()).await.unwrap();
    // The last message is not a change, so the standby always ends with an error.
    for (path, change) in changes.into_iter().chain([(String::new(), Body::Listed(()))]) {
        let frame = wire::encode(path.as_bytes(), change);
        source.write_u32(frame.len() as u32).await.unwrap();
        source.write_all(&frame).await.unwrap();
    }
    run_standby(stream, location.path(), 1, options, watch::Sender::default()).await
}

#[tokio::test(start_paused = true)]
async fn empty_xattrs_count_towards_the_memory_limit() {
    let options = Options {
        keep_free: 0,
        memory: 2 << 20,
        ..Options::default()
    };
    let attributes = Attributes {
        xattrs: vec![Xattr::default(); MAX_XATTRS],
        ..Attributes::default()
    };
    let mut changes = Vec::new();
    for number in 0..=options.memory as usize / size_of_val(attributes.xattrs.as_slice()) {
        changes.push((number.to_string(), Body::Create(Kind::new(Kind::DIRECTORY))));
        changes.push((number.to_string(), Body::Attributes(attributes.clone())));
        // The end of a pass counts the memory again.
        changes.push((String::new(), Body::Sync(())));
    }
    let limit = options.memory;
    assert_eq!(send(changes, options).await, Error::TooLarge { limit });
}

#[tokio::test(start_paused = true)]
async fn an_empty_hole_is_refused() {
    let options = Options {
        keep_free: 0,
        ..Options::default()
    };
    let changes = [Body::Create(Kind::new(Kind::FILE)), Body::Hole(Extent::default())];
    let error = send(
        changes.map(|change| ("file".to_string(), change)).to_vec(),
        options,
    )
    .await;
    assert_eq!(error, Error::Protocol("it changes an empty part of its file"));
}
