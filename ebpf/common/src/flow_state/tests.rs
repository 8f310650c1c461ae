//! Tests of the states of a flow, with genuine and with forged packets.

use super::*;

const DAY: u32 = 24 * 3600;
/// The first sequence numbers after the SYNs. The client's number wraps around soon.
const CLIENT: u32 = u32::MAX - 100;
const TASK: u32 = 7_000_000;

fn value(forward: FlowState, reverse: FlowState) -> FlowValue {
    FlowValue {
        forward,
        reverse,
        ..FlowValue::default()
    }
}

fn segment(flags: u8, sequence: u32, acknowledged: u32) -> Segment {
    Segment {
        flags,
        has_data: false,
        sequence,
        acknowledged,
    }
}

fn client(flow: &mut FlowValue, flags: u8, sequence: u32) {
    from_client(flow, &segment(flags, sequence, TASK), false);
}

fn task(flow: &mut FlowValue, flags: u8, acknowledged: u32) {
    from_task(flow, &segment(flags, TASK, acknowledged));
}

fn replied() -> FlowValue {
    let mut flow = FlowValue::default();
    from_task(&mut flow, &segment(TCP_SYN | TCP_ACK, TASK - 1, CLIENT));
    flow
}

fn open() -> FlowValue {
    let mut flow = replied();
    assert!(from_client(&mut flow, &segment(TCP_ACK, CLIENT, TASK), false));
    assert_eq!(lifetime_s(TCP, &flow), DAY);
    flow
}

#[test]
fn only_ack_of_task_sequence_number_establishes() {
    for flags in 0..=u8::MAX {
        for acknowledged in [0, TASK - 1, TASK + 1] {
            let mut flow = replied();
            from_client(&mut flow, &segment(flags, CLIENT, acknowledged), false);
            // The task's responses to such packets.
            task(&mut flow, TCP_ACK, CLIENT);
            assert!(lifetime_s(TCP, &flow) <= 30, "{flags:#x} {acknowledged}");
        }
        let mut flow = replied();
        client(&mut flow, flags, CLIENT);
        let acknowledges = flags & (TCP_SYN | TCP_RST | TCP_ACK) == TCP_ACK;
        assert_eq!(is_established(&flow), acknowledges, "{flags:#x}");

        let mut unreplied = FlowValue::default();
        from_client(&mut unreplied, &segment(flags, CLIENT, 0), false);
        task(&mut unreplied, TCP_ACK, CLIENT);
        from_client(&mut unreplied, &segment(flags, CLIENT, 0), false);
        assert!(!is_established(&unreplied), "{flags:#x}");
    }
}

#[test]
fn task_data_establishes_flow() {
    let mut flow = replied();
    let data = Segment {
        has_data: true,
        ..segment(TCP_ACK, 5, CLIENT)
    };
    from_task(&mut flow, &data);
    assert!(is_open(&flow));
}

#[test]
fn forged_packets_do_not_spoil_a_handshake() {
    let mut flow = replied();
    client(&mut flow, TCP_RST, 1);
    task(&mut flow, TCP_RST, 0);
    client(&mut flow, TCP_ACK, CLIENT);
    assert_eq!(flow, open());
}

#[test]
fn a_flow_that_one_side_has_closed_lives_for_minutes() {
    let mut by_client = open();
    let mut by_task = open();
    client(&mut by_client, TCP_FIN | TCP_ACK, CLIENT.wrapping_add(500));
    task(&mut by_task, TCP_FIN | TCP_ACK, CLIENT);
    for flow in [&by_client, &by_task] {
        assert_eq!((is_open(flow), lifetime_s(TCP, flow)), (true, 300));
    }
    task(&mut by_client, TCP_FIN | TCP_ACK, CLIENT);
    client(&mut by_task, TCP_FIN | TCP_ACK, CLIENT);
    for flow in [&mut by_client, &mut by_task] {
        task(flow, TCP_ACK, CLIENT.wrapping_add(1));
        assert_eq!((is_closed(flow), lifetime_s(TCP, flow)), (true, 60));
        assert!(belongs_to_closed(flow, CLIENT.wrapping_add(1), TASK + 1));
    }
}

#[test]
fn an_unexpected_fin_counts_when_the_task_closes() {
    let mut strict = open();
    client(&mut strict, TCP_RST, 1 << 30);
    for (mut flow, ahead) in [(open(), 4 * MAX_AHEAD), (strict, 100)] {
        let end = CLIENT.wrapping_add(ahead);
        client(&mut flow, TCP_FIN | TCP_ACK, end);
        task(&mut flow, TCP_ACK, end.wrapping_add(1));
        assert_eq!(lifetime_s(TCP, &flow), DAY, "the FIN may be forged");
        task(&mut flow, TCP_FIN | TCP_ACK, end.wrapping_add(1));
        assert!(is_closed(&flow), "{ahead}");
    }
}

#[test]
fn a_new_connection_inherits_nothing() {
    let mut flow = open();
    client(&mut flow, TCP_FIN | TCP_ACK, CLIENT);
    client(&mut flow, TCP_RST, 1 << 30);
    from_task(&mut flow, &segment(TCP_SYN | TCP_ACK, TASK - 1, CLIENT));
    assert_eq!(flow, replied());
}

#[test]
fn expected_reset_ends_flow_unless_task_continues() {
    let mut flow = open();
    let mut sent = CLIENT;
    let mut writes = 0;
    for _ in 0..10_000 {
        sent = sent.wrapping_add(1400);
        let before = flow;
        task(&mut flow, TCP_ACK, sent);
        assert_eq!(flow != before, needs_update(&before, sent));
        writes += u32::from(flow != before);
        let mut reset = flow;
        client(&mut reset, TCP_RST, sent);
        assert_eq!(lifetime_s(TCP, &reset), 10);
        task(&mut reset, TCP_ACK, sent);
        assert_eq!(lifetime_s(TCP, &reset), DAY);
    }
    assert!(writes <= 10_000 * 1400 / SEQUENCE_STEP, "{writes}");
}

#[test]
fn off_path_attacker_gets_one_guess() {
    for (flags, life_s) in [(TCP_RST, 3 * 3600), (TCP_FIN | TCP_ACK, DAY)] {
        let mut flow = open();
        for guess in (1 << 20..=u32::MAX).step_by(4093).chain(0..1 << 20) {
            client(&mut flow, flags, guess);
        }
        assert_eq!(lifetime_s(TCP, &flow), life_s);
        task(&mut flow, TCP_ACK, 77);
        assert_eq!(lifetime_s(TCP, &flow), DAY);
        task(&mut flow, TCP_ACK, 78);
        client(&mut flow, flags, 77);
        assert!(lifetime_s(TCP, &flow) >= life_s);
        client(&mut flow, flags, 78);
        assert!(lifetime_s(TCP, &flow) <= 300);
    }
}

#[test]
fn genuine_client_needs_no_sequence_check() {
    let mut flow = open();
    from_client(&mut flow, &segment(TCP_RST, 1 << 30, 0), true);
    assert!(is_closed(&flow));
}

#[test]
fn final_ack_is_distinguished_from_other_connections() {
    let closed = |sequence| FlowValue {
        sequence,
        ..value(FlowState::SEEN | FlowState::FIN, FlowState::SEEN | FlowState::FIN)
    };
    for (closed_at, acknowledged, is_its) in [
        (1000, 1001, true),
        (1000, 1000 + 64_000, true),
        (u32::MAX, 0, true),
        // The client has not yet read all that the task sent.
        (1000, 1000_u32.wrapping_sub(6_000_000), true),
        (1000, 500_000_000, false),
        (500_000_000, 1000, false),
    ] {
        let flow = closed(closed_at);
        assert_eq!(
            belongs_to_closed(&flow, 0, acknowledged),
            is_its,
            "{closed_at} {acknowledged}"
        );
    }
    assert!(
        !belongs_to_closed(&value(FlowState::SEEN, FlowState::SEEN | FlowState::RST), 0, 1),
        "the task closed nothing"
    );
}

#[test]
fn closed_flow_accepts_retransmissions_but_no_later_connection() {
    let end = CLIENT.wrapping_add(200_000);
    let mut client_first = open();
    client(&mut client_first, TCP_FIN | TCP_ACK, end - 1);
    task(&mut client_first, TCP_FIN | TCP_ACK, end);
    let mut task_first = open();
    task(&mut task_first, TCP_FIN | TCP_ACK, CLIENT);
    client(&mut task_first, TCP_FIN | TCP_ACK, end - 60_000);
    task(&mut task_first, TCP_ACK, end);
    let mut with_loss = open();
    task(&mut with_loss, TCP_FIN | TCP_ACK, CLIENT);
    client(&mut with_loss, TCP_FIN | TCP_ACK, end - 1);
    task(&mut with_loss, TCP_ACK, CLIENT);
    let mut with_reset = open();
    task(&mut with_reset, TCP_FIN | TCP_ACK, CLIENT);
    client(&mut with_reset, TCP_RST, end);
    for flow in [client_first, task_first, with_loss, with_reset] {
        assert!(is_closed(&flow), "{flow:?}");
        for sequence in [CLIENT, end - 1, end] {
            assert!(belongs_to_closed(&flow, sequence, TASK + 1), "{flow:?}");
        }
        // Linux adds 65,537 if it reuses a socket in TIME_WAIT (`tcp_twsk_unique`).
        for ahead in [65_537, 1 << 20, 1 << 30] {
            assert!(!belongs_to_closed(&flow, end + ahead, TASK + 1), "{flow:?}");
        }
    }
}

#[test]
fn udp_flow_lives_longer_after_reply() {
    assert_eq!(lifetime_s(17, &value(FlowState::SEEN, FlowState::empty())), 30);
    assert_eq!(lifetime_s(17, &value(FlowState::SEEN, FlowState::SEEN)), 120);
}

#[test]
fn a_flow_waits_until_it_opens_or_ends() {
    use Stage::{Established, Finished, Waiting};
    let collided = FlowValue {
        flags: FlowFlags::COLLIDED,
        ..FlowValue::default()
    };
    for (flow, expected) in [
        (replied(), [Waiting, Finished, Finished]),
        (value(FlowState::SEEN, FlowState::SEEN), [Established; 3]),
        (
            value(FlowState::SEEN | FlowState::FIN, FlowState::SEEN | FlowState::FIN),
            [Finished; 3],
        ),
        (value(FlowState::empty(), FlowState::RST), [Finished; 3]),
        (collided, [Finished; 3]),
    ] {
        let next = [Waiting, Established, Finished].map(|stage| stage.next(&flow));
        assert_eq!(next, expected, "{flow:?}");
    }
}

#[test]
fn a_flow_is_found_whenever_it_moves() {
    use Stage::{Established, Finished, Waiting};
    for (from, to) in [
        (Waiting, Established),
        (Waiting, Finished),
        (Established, Finished),
        (Finished, Established),
    ] {
        for lookups_before_move in 0..5 {
            let mut lookups = 0;
            let found = search(|stage| {
                let holder = if lookups < lookups_before_move { from } else { to };
                lookups += 1;
                (stage == holder).then_some(holder)
            });
            let is_found = found.is_some_and(|(holder, stage)| holder == stage);
            assert!(is_found, "{from:?} to {to:?} after {lookups_before_move} lookups");
        }
    }
}
