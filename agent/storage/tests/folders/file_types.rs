//! Every kind of file and attribute arrives as it was.

use skep_storage::{measure, mount_id};

use crate::disk::{Disk, EXT4, assert_same, list, sh};
use crate::session::Session;

pub const EVERYTHING: &str = r#"
    mkdir -p dir/sub empty sticky
    echo text > dir/file; : > nothing; head -c 3000001 /dev/urandom > large
    ln dir/file hard; ln dir/file dir/sub/hard
    ln -s /etc/passwd absolute; ln -s ../../.. up; ln -s missing dangling; ln -P dangling hard-symlink
    mkfifo fifo; ln fifo hard-fifo; mknod null c 1 3; mknod block b 7 300
    /usr/bin/python3 -c 'import socket; socket.socket(socket.AF_UNIX).bind("socket")'
    touch -- $'new\nline' $'\xff\xfe' ' ' '-rf' '...' "$(printf 'n%.0s' {1..255})" .skep-renamed
    echo program > setuid; chown 1234:5678 setuid; chmod 6755 setuid
    setfattr -n security.capability -v 0sAQAAAgAgAAAAAAAAAAAAAAAAAAA= setuid
    chown -h 70:71 dangling fifo; chown 4000000000:999 . empty; chmod 1777 sticky; chmod 0 nothing; chmod 750 .
    setfattr -n user.root -v 1 .; setfattr -n user.empty dir/file; setfattr -n user.binary -v 0x00ff00 large
    setfattr -h -n trusted.link -v 1 up
    setfacl -m u:42:rw,g:43:r large fifo; setfacl -d -m u:42:rwx dir .
    touch -h -d '1960-01-02 03:04:05.678912345' dangling; touch -d '2100-01-01 00:00:00.000000001' dir large
"#;

#[tokio::test]
async fn all_file_types_are_copied_and_synced() {
    let disk = Disk::new(EXT4);
    sh(&disk.source, EVERYTHING);
    let accessed = |dir| sh(dir, "stat -c '%n %x' . large dir dir/file fifo");
    let before = accessed(&disk.source);
    let mut session = Session::start(&disk).await;
    session.settle().await;
    // The write removes the target's setuid bits and capability, and the new file inherits an ACL there.
    sh(
        &disk.source,
        "echo PROGRAM > setuid; chmod 6755 setuid; setfattr -n security.capability -v 0sAQAAAgAgAAAAAAAAAAAAAAAAAAA= setuid
         echo new > dir/new; setfacl -b dir/new; setfattr -x user.binary large; chown -h 1:2 up",
    );
    session.finish().await;
    let survivor = disk.target_after_power_cut();
    assert_eq!(
        (&before, &before),
        (&accessed(&disk.source), &accessed(&survivor))
    );
    assert_same(&disk.source, &survivor);
}

#[tokio::test]
async fn a_small_last_pass_is_on_disk() {
    let disk = Disk::new(EXT4);
    sh(
        &disk.source,
        "mkdir a b; echo 1 > a/old; echo 2 > b/renamed; head -c 99999 /dev/urandom > data",
    );
    let mut session = Session::start(&disk).await;
    session.settle().await;
    sh(
        &disk.source,
        "rm a/old; mv b/renamed a; echo 3 > b/new; echo 4 | dd of=data conv=notrunc status=none",
    );
    session.finish().await;
    assert_same(&disk.source, &disk.target_after_power_cut());
}

#[tokio::test]
async fn holes_stay_holes_and_zeros_keep_their_space() {
    let disk = Disk::new(EXT4);
    sh(
        &disk.source,
        "truncate -s 8T vast; echo end >> vast; head -c 8M /dev/zero > zeros; head -c 4M /dev/urandom > punched",
    );
    let mut session = Session::start(&disk).await;
    assert!(session.settle().await.sent < 5 << 20);
    sh(
        &disk.source,
        "fallocate --punch-hole --offset 16K --length 3M punched",
    );
    assert!(session.finish().await.sent < 1000);
    // In units of 64 KiB, because a file may need a block for its list of extents.
    let script = "for f in *; do echo $f $(stat -c %s $f) $(($(stat -c %b $f) / 128)); done
                  tail -c 4 vast; md5sum zeros punched";
    let blocks = |dir| sh(dir, script);
    assert_eq!(blocks(&disk.source), blocks(&disk.target));
    assert!(
        measure(&disk.source, skep_storage::Options::default())
            .await
            .unwrap()
            .bytes
            .abs_diff(9 << 20)
            < 100_000
    );
}

#[tokio::test]
async fn copies_paths_longer_than_path_max() {
    let disk = Disk::new(EXT4);
    let descend = "name=$(printf 'd%.0s' {1..200}); for _ in {1..45}; do mkdir -p $name; cd $name; done";
    sh(
        &disk.source,
        &format!("{descend}; echo deep > file; ln file link"),
    );
    Session::start(&disk).await.finish().await;
    assert_eq!(list(&disk.source, "%y %n %T@"), list(&disk.target, "%y %n %T@"));
    assert_eq!(sh(&disk.target, &format!("{descend}; cat link")), "deep\n");
}

#[tokio::test]
async fn mounts_are_left_out_and_named() {
    let disk = Disk::new(EXT4);
    sh(
        &disk.source,
        "mkdir ../outside bound; echo secret > ../outside/file; mount --bind ../outside bound; echo 1 > own",
    );
    assert_ne!(
        mount_id(&disk.source.join("bound")).unwrap(),
        mount_id(&disk.source).unwrap()
    );
    assert_eq!(mount_id(&disk.target), mount_id(&disk.source));
    let size = measure(&disk.source, skep_storage::Options::default())
        .await
        .unwrap();
    assert_eq!(
        (size.entries, &size.mounts[..]),
        (1, &["\"bound\"".to_string()][..])
    );
    assert_eq!(Session::start(&disk).await.finish().await.mounts, size.mounts);
    assert_eq!(sh(&disk.target, "ls -A"), "own\n");

    sh(&disk.target, "mkdir inner; mount --bind ../outside inner");
    let refused = Session::with(&disk, crate::session::options())
        .await
        .err()
        .unwrap();
    assert_eq!(
        refused.to_string(),
        "\"inner\" cannot be copied: it is a mount point on the target"
    );
}

#[tokio::test]
async fn a_hard_link_does_not_lead_out_of_the_target() {
    let disk = Disk::new(EXT4);
    sh(
        &disk.source,
        "echo new > file; echo old > ../outside; ln ../outside ../target/file",
    );
    Session::start(&disk).await.finish().await;
    disk.assert_copied();
    assert_eq!(sh(&disk.source, "cat ../outside"), "old\n");
}
