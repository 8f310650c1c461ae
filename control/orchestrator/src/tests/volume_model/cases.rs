//! Histories in which a task once started on wrong data. The model must find each of them when the rule is
//! taken out.

use super::Model;
use super::events::Event::{self, *};

const DB: usize = 0;
const DUMP: usize = 1;

/// `db` runs on the first host before the history begins.
fn check(has_backups: bool, has_copies: bool, history: &[Event]) {
    let mut all = vec![
        Protect {
            has_backups,
            has_copies,
        },
        Deploy(DB),
        Settle,
    ];
    all.extend(history.iter().flat_map(|event| [event.clone(), Settle]));
    assert_eq!(Model::new(true).play(&all), [""; 0]);
    assert_ne!(Model::new(false).play(&all), [""; 0]);
}

#[test]
fn scaled_down_replica_does_not_hide_the_backup() {
    check(
        true,
        false,
        &[Scale(DB, 2), Scale(DB, 1), Backup(0), PowerOff(0), RemoveNode(0)],
    );
}

#[test]
fn a_removed_host_returns_with_old_data() {
    let others = [PowerOff(2), RemoveNode(2), PowerOff(3), RemoveNode(3)];
    let history = [
        PowerOff(0),
        RemoveNode(0),
        Backup(1),
        PowerOn(0),
        PowerOff(1),
        RemoveNode(1),
    ];
    check(true, false, &[&others[..], &history].concat());
}

#[test]
fn a_host_leaves_and_joins_with_the_newest_data() {
    check(true, false, &[Rejoin(0), RemoveNode(0)]);
}

#[test]
fn services_that_share_a_volume_stay_together() {
    let alone = [
        PowerOff(1),
        PowerOff(2),
        PowerOff(3),
        Deploy(DUMP),
        PowerOn(1),
        PowerOn(2),
        PowerOn(3),
    ];
    check(true, false, &[&alone[..], &[PowerOff(0), RemoveNode(0)]].concat());
}

#[test]
fn a_restored_swarm_finds_the_data_after_a_failover() {
    check(
        false,
        true,
        &[SaveSwarm, PowerOff(0), Failover(0), PowerOn(0), RestoreSwarm],
    );
}

#[test]
fn standby_is_kept_while_its_node_reboots() {
    check(
        false,
        true,
        &[PowerOff(1), PowerOff(0), RemoveNode(0), PowerOn(1)],
    );
}

#[test]
fn a_task_waits_for_the_failover_from_a_removed_node() {
    check(false, true, &[Remove(DB), PowerOff(0), RemoveNode(0), Deploy(DB)]);
}

#[test]
fn the_advised_move_joins_volumes_from_two_nodes() {
    let first = [Deploy(DB), Settle, Remove(DB), Move("a", 3), Settle];
    let second = [Move("a", 0), Settle, Deploy(DB), Settle, Rejoin(3)];
    assert_eq!(Model::new(true).play(&[first, second].concat()), [""; 0]);
}

#[test]
fn data_on_a_node_that_is_down_cannot_be_chosen() {
    let protect = Protect {
        has_backups: false,
        has_copies: true,
    };
    let failover = [protect, Deploy(DB), Settle, PowerOff(0), Failover(0)];
    let outage = [Settle, Scale(DB, 2), PowerOff(1), Rejoin(0), PowerOff(0)];
    assert_eq!(Model::new(true).play(&[failover, outage].concat()), [""; 0]);
}

#[test]
fn a_restored_swarm_finds_a_generation_that_had_no_node_yet() {
    let protect = Protect {
        has_backups: false,
        has_copies: true,
    };
    let outage = [protect, Deploy(DB), Settle, Rejoin(1), PowerOff(0)];
    let restore = [FollowAdvice(0), SaveSwarm, Settle, RestoreSwarm, PowerOn(0)];
    assert_eq!(Model::new(true).play(&[outage, restore].concat()), [""; 0]);
}

#[test]
fn no_move_is_advised_for_a_volume_that_has_vanished() {
    let remove = [Deploy(DB), Settle, Remove(DB), Settle];
    let split = [Move("b", 2), Settle, Prune(2), Deploy(DB)];
    assert_eq!(Model::new(true).play(&[remove, split].concat()), [""; 0]);
}

#[test]
fn a_split_slot_blocks_no_other_task_in_a_restored_swarm() {
    let save = [Deploy(DB), Settle, Scale(DB, 0), RestoreVolumesThenSwarm(0)];
    let split = [RemoveVolume(0, "a"), RestoreSwarm, Rejoin(0), Deploy(DUMP)];
    assert_eq!(Model::new(true).play(&[save, split].concat()), [""; 0]);
}

#[test]
fn a_restored_swarm_does_not_know_a_volume_that_is_newer_than_its_state() {
    let deploy = [Deploy(DB), Settle, Deploy(2), Round];
    let restore = [
        RestoreVolumesThenSwarm(0),
        RestoreVolumesThenSwarm(0),
        Rejoin(0),
        Rejoin(2),
    ];
    assert_eq!(Model::new(true).play(&[deploy, restore].concat()), [""; 0]);
}

#[test]
fn a_volume_that_is_added_together_with_a_replica_is_not_pinned() {
    let protect = Protect {
        has_backups: false,
        has_copies: true,
    };
    let history = [
        protect,
        Deploy(DB),
        Settle,
        ChangeMounts(DB),
        Scale(DB, 2),
        SnapshotThenRollBack(0),
    ];
    assert_eq!(Model::new(true).play(&history), [""; 0]);
}

#[test]
fn an_unpinned_replica_may_keep_the_data_that_a_backup_replaces() {
    let protect = Protect {
        has_backups: true,
        has_copies: true,
    };
    let rollback = [protect, Deploy(DB), Settle, SnapshotThenRollBack(0)];
    let rejoin = [Deploy(DUMP), Rejoin(0), Scale(DB, 2), Rejoin(1)];
    assert_eq!(Model::new(true).play(&[rollback, rejoin].concat()), [""; 0]);
}

#[test]
fn the_choice_of_an_empty_start_holds_after_its_node_is_lost() {
    let protect = Protect {
        has_backups: true,
        has_copies: false,
    };
    let choose = [protect, Deploy(DB), Settle, StartWithoutData(0), FollowAdvice(1)];
    assert_eq!(
        Model::new(true).play(&[&choose[..], &[PowerOff(0)]].concat()),
        [""; 0]
    );
}

#[test]
fn a_backup_is_restored_although_its_name_is_in_use_beside_a_shared_volume() {
    const APP: usize = 2;
    let protect = Protect {
        has_backups: true,
        has_copies: false,
    };
    let spread = [
        protect,
        Deploy(DB),
        Settle,
        Scale(DB, 2),
        Settle,
        ChangeMounts(DB),
        PowerOff(1),
        Settle,
    ];
    let share = [PowerOff(0), Deploy(APP), ChangeMounts(APP)];
    assert_eq!(Model::new(true).play(&[&spread[..], &share].concat()), [""; 0]);
}
