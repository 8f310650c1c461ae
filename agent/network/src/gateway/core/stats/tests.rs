//! Tests the sums, the metrics for the last minute, and the text for Prometheus.

use skep_host::core::prometheus::TextEncoder;

use super::*;

fn counted(router: &str, responses: [u64; 5], durations: &[(usize, u64)]) -> RouterCounts {
    let mut counts = Counts {
        responses,
        sent: 100,
        microseconds: 1500,
        ..Counts::default()
    };
    for (bucket, count) in durations {
        counts.durations[*bucket] = *count;
    }
    RouterCounts {
        router: router.into(),
        service: "shop".into(),
        counts,
    }
}

#[test]
fn reports_are_summed_and_window_slides() {
    let at = Duration::from_secs;
    let mut stats = GatewayStats::default();
    // Two workers, one of which replaces the other.
    stats.add(at(0), vec![counted("web", [0, 30, 0, 0, 0], &[(2, 30)])]);
    stats.add(
        at(1),
        vec![
            counted("web", [0, 0, 0, 0, 30], &[(2, 30)]),
            counted("api", [0, 1, 0, 0, 0], &[(13, 1)]),
        ],
    );
    let rows = stats.rows(at(59));
    let [api, web] = &rows[..] else { panic!("{rows:?}") };
    assert_eq!(
        (web.requests, web.requests_per_second, web.errors, web.sent_bytes),
        (60, 1.0, 0.5, 200)
    );
    // Between 2.5 and 5 ms.
    assert_eq!((web.p50, web.p99), (Some(0.00375), Some(0.004975)));
    assert_eq!(
        (api.p50, api.p99),
        (Some(10.0), Some(10.0)),
        "longer than the last bound"
    );

    stats.add(at(60), Vec::new());
    let web = &stats.rows(at(60))[1];
    assert_eq!(
        (web.requests, web.requests_per_second, web.errors, web.p50),
        (60, 0.0, 0.0, None)
    );
}

#[test]
fn unanswered_requests_are_shown_beside_the_errors() {
    let mut stats = GatewayStats::default();
    let mut report = counted("web", [0, 3, 0, 1, 0], &[]);
    report.counts.unanswered = 1;
    stats.add(Duration::ZERO, vec![report.clone(), report]);
    let row = &stats.rows(Duration::ZERO)[0];
    assert_eq!((row.errors, row.unanswered), (0.0, 0.25));
    assert_eq!(stats.by_service()["shop"].unanswered, 2);
    let mut text = TextEncoder::default();
    stats.write(&mut text);
    let line = r#"skep_gateway_unanswered_requests_total{router="web",service="shop"} 2"#;
    assert!(text.finish().contains(line));
}

#[test]
fn stale_routers_are_removed() {
    let start = Duration::from_secs(1);
    let mut stats = GatewayStats::default();
    stats.add(
        start,
        (0..MAX_ROUTERS)
            .map(|number| counted(&number.to_string(), [0, 1, 0, 0, 0], &[]))
            .collect(),
    );
    stats.add(start + WINDOW, vec![counted("new", [0, 1, 0, 0, 0], &[])]);
    assert_eq!(stats.totals.len(), 1);
}

#[test]
fn prometheus_gets_counters_and_a_histogram() {
    let mut stats = GatewayStats::default();
    stats.add(
        Duration::ZERO,
        vec![counted("a\"b", [0, 2, 0, 1, 0], &[(0, 1), (1, 1), (13, 1)])],
    );
    let mut text = TextEncoder::default();
    stats.write(&mut text);
    let text = text.finish();
    let lines: Vec<&str> = text.lines().collect();
    for line in [
        "# TYPE skep_gateway_requests_total counter",
        r#"skep_gateway_requests_total{router="a\"b",service="shop",code="2xx"} 2"#,
        r#"skep_gateway_requests_total{router="a\"b",service="shop",code="4xx"} 1"#,
        "# TYPE skep_gateway_request_duration_seconds histogram",
        r#"skep_gateway_request_duration_seconds_bucket{router="a\"b",service="shop",le="0.001"} 1"#,
        r#"skep_gateway_request_duration_seconds_bucket{router="a\"b",service="shop",le="10"} 2"#,
        r#"skep_gateway_request_duration_seconds_bucket{router="a\"b",service="shop",le="+Inf"} 3"#,
        r#"skep_gateway_request_duration_seconds_sum{router="a\"b",service="shop"} 0.0015"#,
        r#"skep_gateway_request_duration_seconds_count{router="a\"b",service="shop"} 3"#,
        r#"skep_gateway_request_bytes_total{router="a\"b",service="shop"} 0"#,
        r#"skep_gateway_response_bytes_total{router="a\"b",service="shop"} 100"#,
    ] {
        assert!(lines.contains(&line), "{line} is not in\n{text}");
    }
}
