//! Stores directories in a repository, and lets Skep and restic fetch them again. No failure leaves a backup
//! that lacks a file.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use skep_storage::Error;
use skep_storage::backups::{Backup, Identity, VolumeDir};
use skep_volume_worker::{DirStorage, Repository, Storage};

use crate::disk::{Disk, EXT4, assert_same, list, sh};
use crate::file_types::EVERYTHING;

const DAY: i64 = 24 * 3600 * 1_000_000_000;
const RESTIC: &str = "RESTIC_PASSWORD=password restic --no-cache --quiet --repo ../repository";

struct Fixture {
    disk: Disk,
    repository_dir: PathBuf,
    key: String,
}

impl Fixture {
    fn new(disk: Disk) -> Fixture {
        let repository_dir = disk.source.with_file_name("repository");
        sh(
            &disk.source,
            "mkdir ../repository; mount -t tmpfs -o size=64M tmpfs ../repository",
        );
        let repository = Repository::create(
            Box::new(DirStorage(repository_dir.clone())),
            "password",
            Arc::default(),
        );
        let key = repository.unwrap().master_key();
        Fixture {
            disk,
            repository_dir,
            key,
        }
    }

    fn open(&self) -> Repository {
        Repository::with_key(
            Box::new(DirStorage(self.repository_dir.clone())),
            &self.key,
            Arc::default(),
        )
        .unwrap()
    }

    fn save(&self, at: i64) -> Result<Backup, Error> {
        self.open().save(&at_time(at), &dirs(&self.disk.source))
    }
}

fn at_time(at: i64) -> Backup {
    Backup {
        at,
        node: "node1".to_string(),
        identities: vec![Identity {
            name: "db".to_string(),
            id: "id".to_string(),
            users: vec!["db.1".to_string()],
            ..Identity::default()
        }],
        swarm: "ours".to_string(),
        ..Backup::default()
    }
}

fn dirs(dir: &Path) -> [VolumeDir; 1] {
    let volume = "db".to_string();
    let dir = dir.to_path_buf();
    [VolumeDir { volume, dir }]
}

/// This is a single test, because the library's pool of threads stays in the mount namespace of the first
/// test that uses it.
#[test]
fn backups_are_complete_or_missing() {
    let fixture = Fixture::new(Disk::new(EXT4));
    for dir in [
        skep_and_restic_restore_everything,
        pruning_keeps_what_the_other_backups_need,
        only_an_empty_snapshot_is_ignored,
        |fixture: &Fixture| a_backup_does_not_depend_on_damaged_packs(fixture, "rm"),
        |fixture: &Fixture| a_backup_does_not_depend_on_damaged_packs(fixture, "truncate -s 100"),
        huge_holes_fail_the_backup,
        a_failure_is_named_and_leaves_no_backup,
    ] {
        let clear = "find . ../target -mindepth 1 -delete; rm -rf ../repository/{data,index,snapshots}";
        sh(&fixture.disk.source, clear);
        dir(&fixture);
    }
}

fn skep_and_restic_restore_everything(fixture: &Fixture) {
    let source = &fixture.disk.source;
    let target = &fixture.disk.target;
    sh(source, EVERYTHING);
    sh(
        source,
        "truncate -s 3M sparse; echo end >> sparse; echo order > dir.txt",
    );
    let backup = fixture.save(DAY).unwrap();
    assert_eq!(backup.identities, at_time(DAY).identities);
    assert_eq!(fixture.open().backups().unwrap(), std::slice::from_ref(&backup));
    fixture.open().restore(&backup.id, &dirs(target), 0).unwrap();
    assert_same(source, &fixture.disk.target_after_power_cut());
    assert_eq!(sh(target, "du -k sparse | awk '{ print ($1 < 100) }'"), "1\n");

    sh(source, &format!("{RESTIC} restore latest --target ../by-restic"));
    let restored = source.with_file_name("by-restic/volumes/db");
    // restic leaves out sockets, and restores hard links only between regular files.
    let names = |dir| {
        list(dir, "%y %m %U %G %T@ %l")
            .lines()
            .map(str::to_string)
            .collect::<Vec<_>>()
    };
    let mut expected = names(source);
    expected.retain(|line| !line.starts_with("./socket "));
    assert_eq!(names(&restored), expected);
    let contents =
        "find . -type f -print0 | sort -z | xargs -0 md5sum; getfattr -d -m - large setuid; stat -c %h hard";
    assert_eq!(sh(&restored, contents), sh(source, contents));
}

/// Shrinks a file in the directory when the backup has listed its files and has read none.
struct TruncatingStorage(DirStorage, PathBuf);

impl Storage for TruncatingStorage {
    fn location(&self) -> String {
        self.0.location()
    }
    fn list(&self, dir: &str) -> Result<Vec<(String, u64)>, Error> {
        if dir == "index" {
            sh(&self.1, "truncate -s 1 shrinks");
        }
        self.0.list(dir)
    }
    fn read(&self, name: &str, dir: Option<Range<u64>>) -> Result<Option<Vec<u8>>, Error> {
        self.0.read(name, dir)
    }
    fn write(&self, name: &str, content: Vec<u8>) -> Result<(), Error> {
        self.0.write(name, content)
    }
    fn remove(&self, name: &str) -> Result<(), Error> {
        self.0.remove(name)
    }
    fn may_remove(&self) -> Result<bool, Error> {
        self.0.may_remove()
    }
}

fn a_failure_is_named_and_leaves_no_backup(site: &Fixture) {
    let source = &site.disk.source;
    let target = &site.disk.target;
    let storage = || Box::new(DirStorage(site.repository_dir.clone()));
    let fails = |result: Result<(), Error>, words: &str| {
        let error = result.unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    };
    sh(source, "echo content > shrinks");
    let meddler = Box::new(TruncatingStorage(*storage(), source.clone()));
    let repository = Repository::with_key(meddler, &site.key, Arc::default()).unwrap();
    fails(
        repository.save(&at_time(DAY), &dirs(source)).map(drop),
        "cannot read /volumes/db/shrinks",
    );
    sh(
        source,
        "head -c 1M /dev/urandom > large; mount -o remount,size=512K ../repository",
    );
    fails(site.save(DAY).map(drop), "repository is full");
    assert_eq!(site.open().backups().unwrap(), []);

    sh(source, "mount -o remount,size=64M ../repository");
    let id = site.save(DAY).unwrap().id;
    let fetch = |keep_free| {
        sh(target, "rm -f *");
        site.open().restore(&id, &dirs(target), keep_free)
    };
    fails(fetch(1 << 60), "no space");
    fetch(0).unwrap();
    sh(
        &site.repository_dir,
        "for pack in $(find data -size +500k); do echo damage | dd of=$pack bs=1 seek=99999 conv=notrunc; done",
    );
    fails(fetch(0), "the repository in");

    fails(
        Repository::with_password(storage(), "wrong", Arc::default()).map(drop),
        "the password does not open",
    );
    fails(
        Repository::create(storage(), "other", Arc::default()).map(drop),
        "has backups already",
    );
    let open = site.open();
    sh(source, "umount ../repository");
    fails(open.save(&at_time(DAY), &dirs(source)).map(drop), "config");
    fails(
        Repository::with_key(storage(), &site.key, Arc::default()).map(drop),
        "finds no repository",
    );
    assert_eq!(sh(&site.repository_dir, "ls"), "");
}

fn pruning_keeps_what_the_other_backups_need(fixture: &Fixture) {
    let source = &fixture.disk.source;
    sh(source, "head -c 20K /dev/urandom > stays");
    let save = |at| {
        sh(source, "head -c 200K /dev/urandom > changes");
        fixture.save(at).unwrap()
    };
    let [_, _, last] = [DAY, DAY + 1, DAY + 2].map(save);
    assert_eq!(fixture.open().prune("theirs", 9 * DAY, &[]), Ok(0));
    let oldest = fixture.open().backups().unwrap().remove(0).id;
    assert_eq!(fixture.open().prune("ours", 9 * DAY, &[oldest]), Ok(1));
    assert_eq!(fixture.open().prune("ours", 9 * DAY, &[]), Ok(1));
    assert_eq!(fixture.open().backups().unwrap(), std::slice::from_ref(&last));
    fixture
        .open()
        .restore(&last.id, &dirs(&fixture.disk.target), 0)
        .unwrap();
    fixture.disk.assert_copied();
    sh(source, &format!("{RESTIC} check --read-data"));
}

fn only_an_empty_snapshot_is_ignored(fixture: &Fixture) {
    sh(&fixture.disk.source, "echo content > file");
    let backup = fixture.save(DAY).unwrap();
    let name = "ab".repeat(32);
    sh(&fixture.repository_dir, &format!("touch snapshots/{name}"));
    assert_eq!(fixture.open().backups().unwrap(), std::slice::from_ref(&backup));
    assert_eq!(fixture.open().prune("ours", 9 * DAY, &[]), Ok(0));
    fixture
        .open()
        .restore(&backup.id, &dirs(&fixture.disk.target), 0)
        .unwrap();
    fixture.disk.assert_copied();

    // This file may be the newest backup, so the older one must not take its place.
    sh(
        &fixture.repository_dir,
        &format!("head -c 200 /dev/urandom > snapshots/{name}"),
    );
    let error = fixture.open().backups().unwrap_err().to_string();
    assert!(error.contains(&name[..8]), "{error}");
    fixture.open().prune("ours", 9 * DAY, &[]).unwrap_err();
}

fn a_backup_does_not_depend_on_damaged_packs(fixture: &Fixture, damage: &str) {
    let source = &fixture.disk.source;
    let fetch = |backup: &Backup| {
        sh(&fixture.disk.target, "rm -f *");
        fixture.open().restore(&backup.id, &dirs(&fixture.disk.target), 0)
    };
    // An interrupted backup leaves packs without an index.
    sh(source, "head -c 20K /dev/urandom > unindexed");
    fixture.save(DAY).unwrap();
    sh(&fixture.repository_dir, "rm index/* snapshots/*");
    sh(source, "mv unindexed ..; head -c 200K /dev/urandom > lost");
    let first = fixture.save(DAY).unwrap();
    sh(
        &fixture.repository_dir,
        &format!("{damage} $(find data -type f -size +100k)"),
    );
    fetch(&first).unwrap_err();

    sh(source, "mv ../unindexed .");
    let second = fixture.save(DAY + 1).unwrap();
    assert!(second.added_bytes > 220 << 10, "{second:?}");
    fetch(&second).unwrap();
    fixture.disk.assert_copied();

    let error = fixture
        .open()
        .prune("ours", 9 * DAY, &[])
        .unwrap_err()
        .to_string();
    assert!(error.contains("restic rebuild-index"), "{error}");
    assert_eq!(fixture.open().backups().unwrap().len(), 2);
    sh(source, &format!("{RESTIC} rebuild-index"));
    assert_eq!(fixture.open().prune("ours", 9 * DAY, &[]), Ok(1));
    fetch(&second).unwrap();
    fixture.disk.assert_copied();
}

fn huge_holes_fail_the_backup(site: &Fixture) {
    for script in [
        "truncate -s 8T huge",
        "truncate -s 200G huge; truncate -s 100G other",
    ] {
        sh(&site.disk.source, script);
        let error = site.save(DAY).unwrap_err().to_string();
        assert!(error.contains("shrink or remove \"/volumes/db/huge\""), "{error}");
    }
    assert_eq!(site.open().backups().unwrap(), []);
}
