//! Tests the failure detector of a single node. The simulation tests several nodes together.

use proptest::prelude::*;

use super::*;

fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

fn detector(index: u32, boot: u64, peer: u32) -> FailureDetector {
    let mut detector = FailureDetector::new(index, boot, ms(0));
    detector.set_peers(&BTreeSet::from([peer]), ms(0));
    detector
}

#[test]
fn rtt_excludes_peer_hold_time() {
    let mut one = detector(1, 10, 2);
    let mut other = detector(2, 20, 1);
    let probe = one.envelope(2, ms(0)).unwrap();
    other.receive(&probe, ms(30), ms(30));
    let response = other.envelope(1, ms(100)).unwrap();
    assert!(one.receive(&response, ms(130), ms(130)));
    assert_eq!(one.rtt()[&2], ms(60));
}

#[test]
fn late_reading_changes_neither_deadline_nor_rtt() {
    let mut one = detector(1, 10, 2);
    let mut other = detector(2, 20, 1);
    let probe = one.envelope(2, ms(0)).unwrap();
    other.receive(&probe, ms(5), ms(20));
    let response = other.envelope(1, ms(20)).unwrap();
    assert!(one.receive(&response, ms(25), ms(100)));
    assert_eq!(one.next_change(), Some(ms(25) + timeout::MIN_TIMEOUT));
    assert_eq!(one.rtt()[&2], ms(10));
}

#[test]
fn replayed_datagram_is_ignored() {
    let mut one = detector(1, 10, 2);
    let mut other = detector(2, 20, 1);
    let first = one.envelope(2, ms(0)).unwrap();
    assert!(!other.receive(&first, ms(1), ms(1)), "acknowledges nothing yet");
    let response = other.envelope(1, ms(2)).unwrap();
    assert!(one.receive(&response, ms(3), ms(3)));
    one.report(2, &[], ms(3));
    assert!(!one.receive(&response, ms(4), ms(4)), "doubled");
    // This packet is from an earlier boot of the peer, with a higher sequence number than the current one.
    let recorded = Envelope {
        boot: 5,
        sequence: 999,
        ack_boot: 9,
        ..response
    };
    assert!(!one.receive(&recorded, ms(5), ms(5)));
    assert_eq!(one.envelope(2, ms(6)).unwrap().ack_boot, 20);
    // A packet that acknowledges a very old datagram is not a sign of life, and is eventually rejected.
    let late = |sequence| Envelope { sequence, ..response };
    one.receive(&late(2), ms(2100), ms(2100));
    assert_eq!(one.silence(2, ms(2100)), ms(0), "this one was starved itself");
    for step in 1..=20 {
        one.poll(ms(2100 + 100 * step));
    }
    assert_eq!(one.silence(2, ms(4100)), ms(2000));
    assert!(!one.receive(&late(3), ms(4101), ms(4101)));
}

proptest! {
    #[test]
    fn tracks_only_configured_peers_for_any_input(
        messages in proptest::collection::vec(
            (0u32..6, 0u64..3, 0u64..20, 0u64..3, 0u64..20, proptest::collection::vec(0u32..6, 0..6), 0u64..900),
            0..60,
        ),
    ) {
        let mut detector = FailureDetector::new(1, 1, Duration::ZERO);
        let peers = BTreeSet::from([1, 2, 3, 4]);
        detector.set_peers(&peers, Duration::ZERO);
        let mut now = Duration::ZERO;
        for (sender, boot, sequence, ack_boot, ack_sequence, suspected, wait) in messages {
            now += ms(wait);
            let receiver = 1;
            let hold_us = u32::MAX;
            let envelope = Envelope {
                sender, receiver, boot, sequence, ack_boot, ack_sequence, hold_us,
                is_urgent: false, is_query: false, is_calm: false, is_alarm: false,
            };
            if detector.receive(&envelope, now, now) {
                detector.report(sender, &suspected, now);
            }
            detector.poll(now);
            prop_assert_eq!(detector.envelope(sender, now).is_some(), (2..=4).contains(&sender));
            let alive = detector.alive();
            prop_assert_eq!(alive.keys().copied().collect::<Vec<_>>(), vec![2, 3, 4]);
        }
    }
}
