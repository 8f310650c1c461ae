//! Tests that the simulated disk loses what a real disk may lose, and nothing else.

use skep_common::disk;

use super::image::Crash;
use super::*;
use crate::rng::SeededRng;

/// All contents that the file `name` has after many crashes of one kind. `None`: the file is missing.
fn outcomes(image: &Image, crash: Crash, name: &str) -> BTreeSet<Option<Vec<u8>>> {
    let content = |seed| {
        let sim = SimDisk::new(image.after(crash, &mut SeededRng::new(seed)));
        disk::read(&sim.root().join(name)).ok()
    };
    (0..2000).map(content).collect()
}

fn contents<const N: usize>(texts: [&str; N]) -> BTreeSet<Option<Vec<u8>>> {
    texts.iter().map(|text| Some(text.as_bytes().to_vec())).collect()
}

fn synced_file(sim: &Arc<SimDisk>) -> SimFile {
    let path = sim.root().join("file");
    disk::replace(&path, b"....").unwrap();
    sim.open(&path).unwrap()
}

#[test]
fn unsynced_writes_are_dropped_reordered_or_torn() {
    let sim = SimDisk::new(Image::default());
    let file = synced_file(&sim);
    file.write(0, b"aa").unwrap();
    file.write(2, b"bb").unwrap();
    let after = |crash| outcomes(&sim.image(), crash, "file");
    assert_eq!(after(Crash::Killed), contents(["aabb"]));
    assert_eq!(after(Crash::Dropped), contents(["...."]));
    assert_eq!(
        after(Crash::Reordered),
        contents(["....", "aa..", "..bb", "aabb"])
    );
    assert!(after(Crash::Torn).is_superset(&contents(["a.bb", "aab."])));
    file.sync().unwrap();
    assert_eq!(after(Crash::Torn), contents(["aabb"]));
}

#[test]
fn name_is_durable_only_after_directory_sync() {
    let sim = SimDisk::new(Image::default());
    let path = sim.root().join("file");
    sim.create(&path, b"new", true).unwrap();
    assert_eq!(
        outcomes(&sim.image(), Crash::Dropped, "file"),
        BTreeSet::from([None])
    );
    disk::sync_parent_dir(&path).unwrap();
    assert_eq!(outcomes(&sim.image(), Crash::Torn, "file"), contents(["new"]));
}

#[test]
fn failed_fsync_is_not_repaired_by_later_fsync() {
    let sim = SimDisk::new(Image::default());
    let file = synced_file(&sim);
    sim.fail(Fault {
        failure: Failure::Broken,
        after: 1,
        path: "",
    });
    file.write(0, b"aa").unwrap();
    assert_eq!(file.sync().unwrap_err().raw_os_error(), Some(EIO));
    file.sync().unwrap();
    assert_eq!(outcomes(&sim.image(), Crash::Killed, "file"), contents(["aa.."]));
    assert_eq!(outcomes(&sim.image(), Crash::Torn, "file"), contents(["...."]));
}

#[test]
fn failed_replace_leaves_no_temp_file_on_full_disk() {
    for after in 0..3 {
        let sim = SimDisk::new(Image::default());
        let path = sim.root().join("file");
        disk::replace(&path, b"old").unwrap();
        sim.fail(Fault {
            failure: Failure::Full,
            after,
            path: "",
        });
        assert_eq!(
            disk::replace(&path, b"new").unwrap_err().kind(),
            ErrorKind::StorageFull
        );
        assert_eq!(disk::read(&path).unwrap(), b"old");
        assert_eq!(disk::list(sim.root()).unwrap(), [path]);
    }
}
