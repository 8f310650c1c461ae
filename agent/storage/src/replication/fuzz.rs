//! Fuzzes the standby. An input is the frames of one session, because any node of the swarm may be a hostile
//! source. The frames go through the decoder and the store on the fuzzer's own thread, where panics and
//! memory are measured.

use std::fs::File;
use std::os::unix::fs::FileExt;

use prost::Message;
use skep_fuzz::{Format, Target, reach};

use super::layout::Layout;
use super::standby::handle_message;
use super::store::{Store, repair};
use crate::core::blocks::SPAN_SIZE;
use crate::core::entry::Kind;
use crate::core::standby_index::Index;
use crate::core::wire::{self, Attributes, Body, Commit, Extent, Write, Xattr};
use crate::error::Error;
use crate::io::root_dir::RootDir;
use crate::options::Options;

const DIR_COUNT: usize = 2;
/// The samples write only to this many bytes at the start of a file.
const COMPARED_BYTES: u64 = 64;

#[derive(Clone, PartialEq, Message)]
struct Input {
    #[prost(bytes = "vec", repeated, tag = "1")]
    frames: Vec<Vec<u8>>,
}

/// The index of the newest state, and the first bytes of its files.
type State = (Index, Vec<Vec<u8>>);

fn target() -> Target {
    Target {
        name: "standby",
        format: Format::Protobuf,
        samples: samples(),
        words: ["a", "dir", "dir/b", "link", "link/a", ".."]
            .map(String::from)
            .to_vec(),
        inputs_per_seed: 100,
        seeds: 8,
        memory: 16 << 20,
        reaches: &["committed", "history", "refused"],
        start: || Box::new(run),
    }
}

#[test]
fn search_fuzz_standby() {
    target().search();
}

fn samples() -> Vec<Vec<u8>> {
    let make = |format| Body::Create(Kind::new(format));
    let commit = |at| {
        (
            "",
            Body::Commit(Commit {
                at,
                pause_ms: 1,
                ..Commit::default()
            }),
        )
    };
    let extent = Extent { offset: 2, length: 4 };
    let write = Body::Write(Write {
        offset: 1,
        data: b"data".to_vec(),
    });
    let attributes = Body::Attributes(Attributes {
        xattrs: vec![Xattr::default()],
        ..Attributes::default()
    });
    let first = [
        ("a", make(Kind::FILE)),
        ("a", Body::Resize(9)),
        ("a", write.clone()),
        commit(10),
    ];
    let contents = vec![
        ("a", Body::Zeros(extent)),
        ("a", Body::Hole(extent)),
        ("a", write),
        ("a", Body::Checksum(1)),
        commit(i64::MAX),
        ("a", Body::Resize(3)),
        commit(20),
    ];
    let names = vec![
        ("dir", make(Kind::DIRECTORY)),
        ("dir/b", Body::Link(b"a".to_vec())),
        ("a", Body::Remove(())),
        ("dir/b", attributes),
        commit(20),
        ("dir/b", Body::Resize(20)),
        ("dir/b", Body::Remove(())),
        ("", Body::Sync(())),
        ("", Body::Select(1)),
        ("link", make(Kind::SYMLINK)),
        commit(5),
    ];
    let encode = |rest: Vec<(&str, Body)>| {
        let messages = first.iter().cloned().chain(rest);
        let frames = messages
            .map(|(path, body)| wire::encode(path.as_bytes(), body))
            .collect();
        Input { frames }.encode_to_vec()
    };
    [contents, names].map(encode).to_vec()
}

fn run(input: &[u8]) {
    let Ok(input) = Input::decode(input) else { return };
    // Each commit syncs, which is too slow on a disk.
    let location = tempfile::tempdir_in("/dev/shm").unwrap();
    let layout = Layout(location.path().to_path_buf());
    let committed = run_session(&layout, &input.frames);
    let held = layout.head().unwrap().status;
    repair::prepare_for_writing(&layout, &|| Ok(())).unwrap();
    if let Some(committed) = committed {
        reach("committed");
        assert_eq!(
            layout.head().unwrap().status,
            held,
            "the next session finds damage"
        );
        assert_eq!(
            read_state(&layout),
            committed,
            "the copy has changed without a commit"
        );
        check_history(&layout);
    }
}

/// Returns the state after the last commit.
fn run_session(layout: &Layout, frames: &[Vec<u8>]) -> Option<State> {
    let never_cancel = || Ok::<(), Error>(());
    let options = Options {
        keep_free: 0,
        memory: 1 << 20,
        ..Options::default()
    };
    repair::prepare_for_writing(layout, &never_cancel).unwrap();
    let files = RootDir::open(&layout.files(), "target").unwrap();
    let mut store = Store::open(layout, &files, DIR_COUNT, options, &never_cancel).unwrap();
    let mut selected = 0;
    let mut committed = None;
    for frame in frames {
        let result = match wire::decode(frame) {
            // The standby would write these zeros for as long as there is space.
            Ok((_, Body::Zeros(extent))) if extent.length > SPAN_SIZE => continue,
            Ok((path, body)) => {
                let is_commit = matches!(body, Body::Commit(_));
                handle_message(&mut store, DIR_COUNT, &mut selected, &path, body).map(|()| is_commit)
            }
            Err(error) => Err(error),
        };
        match result {
            Ok(true) => committed = Some(read_state(layout)),
            Ok(false) => {}
            Err(_) => {
                reach("refused");
                break;
            }
        }
    }
    store.close().unwrap();
    committed
}

fn read_state(layout: &Layout) -> State {
    let (_, index) = repair::prepare_for_reading(layout, &|| Ok(())).unwrap();
    let mut contents = Vec::new();
    for (id, file) in index.files.iter().filter(|(_, file)| file.kind.is_file()) {
        let stored = File::open(layout.file(*id)).unwrap();
        assert_eq!(
            stored.metadata().unwrap().len(),
            file.size,
            "a file has a wrong size"
        );
        let mut start = vec![0; file.size.min(COMPARED_BYTES) as usize];
        stored.read_exact_at(&mut start, 0).unwrap();
        contents.push(start);
    }
    (index, contents)
}

fn check_history(layout: &Layout) {
    let head = layout.head().unwrap();
    let recorded = head.status.times.unwrap();
    let mut times = vec![recorded.oldest_at];
    for number in head.oldest..head.number {
        reach("history");
        times.push(layout.history_entry(number).unwrap().at);
    }
    times.extend([recorded.changed_at, recorded.newest_at]);
    assert!(times.is_sorted(), "the history is out of order: {times:?}");
}
