//! Backups, restores and moves of a volume whose task runs. Skep's restore and move include the task's restart.

use std::fs;
use std::time::Duration;

use anyhow::Result;
use skep_tests::{Cluster, swarm, wait};

use super::inputs::Inputs;
use super::recorder::Recorder;
use super::shell::{Operation, Shell, compare_all, versus};

const TIMEOUT: Duration = Duration::from_secs(60);

const PREPARE: &str = "echo \"$RESTIC_PASSWORD\" >password; mkdir repository copy; restic init
skep volume backup on \"$INPUTS/repository\" --password-file password --schedule off
docker node update --availability pause node2";
const CREATE: &str = "docker volume create $VOLUME; $NODE cp -a \"$INPUTS/$VOLUME/.\" $DATA
docker service create --detach --no-resolve-image --name $VOLUME --stop-signal KILL \
    --mount src=$VOLUME,dst=/data busybox sleep 1d";

const RESTIC_BACKUP: &str = "$NODE restic backup $DATA";
const BACKUP: &str = "skep volume backup create $VOLUME";
const RESTIC_RESTORE: &str = "restic restore latest --path $DATA --target restored; sync -f restored";
const RESTORE: &str = "skep volume restore $VOLUME --yes";
const RSYNC: &str = "$NODE rsync -aHAX $DATA/ rsync://$TARGET/copy/$VOLUME/; sync -f copy";
const MOVE: &str = "skep volume move $VOLUME --to node2 --yes";

/// Each volume has three operations beside restic, and one beside rsync.
#[rustfmt::skip]
const VOLUMES: [(&str, [Operation; 4]); 2] = [
    ("files", [
        versus("first backup, 20,000 files", 1, RESTIC_BACKUP, BACKUP),
        versus("second backup, 20,000 files", 1, RESTIC_BACKUP, BACKUP),
        versus("restore, 20,000 files", 1, RESTIC_RESTORE, RESTORE),
        versus("move, 20,000 files", 1, RSYNC, MOVE),
    ]),
    ("blob", [
        versus("first backup, a file of 300 MB", 1, RESTIC_BACKUP, BACKUP),
        versus("second backup, a file of 300 MB", 1, RESTIC_BACKUP, BACKUP),
        versus("restore, a file of 300 MB", 1, RESTIC_RESTORE, RESTORE),
        versus("move, a file of 300 MB", 1, RSYNC, MOVE),
    ]),
];

pub fn measure(cluster: &Cluster, inputs: &mut Inputs, recorder: &mut Recorder) -> Result<()> {
    let (source, target) = (cluster.node(1), cluster.node(2));
    let directory = inputs.directory().display().to_string();
    inputs.write_tree("files", 20_000)?;
    fs::create_dir(format!("{directory}/blob"))?;
    inputs.write_blob("blob/file", 300_000_000)?;
    let shell = Shell::new(source, inputs)?
        .with("RESTIC_REPOSITORY", format!("{directory}/restic"))
        .with("RESTIC_CACHE_DIR", format!("{directory}/cache"))
        .with("RESTIC_PASSWORD", "correct horse battery staple")
        .with("TARGET", target.address());
    shell.run(PREPARE)?;
    let settings = format!("[copy]\npath={directory}/copy\nread only=no\nuid=0\ngid=0\n");
    fs::write(format!("{directory}/rsyncd.conf"), settings)?;
    let config = format!("--config={directory}/rsyncd.conf");
    let _server = target.start_program(&["rsync", "--daemon", "--no-detach", &config])?;
    wait::until("the server of rsync", TIMEOUT, || {
        shell.run("$NODE rsync rsync://$TARGET/copy/").map(Some)
    })?;
    for (volume, operations) in &VOLUMES {
        let data = format!("/var/lib/docker/volumes/{volume}/_data");
        let shell = shell.clone().with("VOLUME", volume).with("DATA", data);
        let shells = [shell.clone(), shell.clone()];
        shell.run(CREATE)?;
        swarm::wait_for_replicas(source, volume, "1/1", TIMEOUT)?;
        compare_all(&operations[..3], "restic", &shells, inputs, recorder)?;
        shell.run("docker node update --availability active node2")?;
        // The move takes the volume away from its node, so rsync reads a copy.
        shell.run("$NODE cp -a $DATA \"$INPUTS/$VOLUME-source\"")?;
        let shells = shells.map(|shell| shell.with("DATA", format!("{directory}/{volume}-source")));
        compare_all(&operations[3..], "rsync", &shells, inputs, recorder)?;
        shell.run("docker node update --availability pause node2")?;
    }
    Ok(())
}
