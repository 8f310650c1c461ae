//! Tests the loop that removes expired bans.

use super::*;
use crate::leader::ban_expiry;

#[tokio::test(start_paused = true)]
async fn ban_expiry_retries_failed_proposal() {
    let log = Leader::with_nodes(&["a"]).log;
    tokio::spawn(ban_expiry::expire(log.clone()));
    advance_seconds(10).await;
    let ban = UpdateDenyList {
        add: vec!["192.0.2.7".parse().unwrap()],
        duration: Some(60 * SECOND),
        ..UpdateDenyList::default()
    };
    log.apply(Change::UpdateDenyList(ban)).unwrap();
    log.fail(1);
    advance_seconds(59).await;
    assert_eq!((log.proposals(), log.current().deny_list.len()), (0, 1));
    advance_seconds(4).await;
    assert_eq!((log.proposals(), log.current().deny_list.len()), (2, 0));
    advance_seconds(600).await;
    assert_eq!(log.proposals(), 2);
}
