//! Tests bans of the clients that a trusted proxy forwards.

use skep_routing::feed::{DenyUpdate, Feed};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::backend::{Task, feed};
use crate::client::raw;
use crate::fixture::Fixture;

const PROXY: &str = "PROXY TCP4 203.0.113.7 192.0.2.1 4711 80\r\n";

fn banning(task: &Task, added: &[&str], removed: &[&str]) -> Feed {
    let networks = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect();
    let mut feed = feed(&[task]);
    feed.settings
        .insert("skep.gateway.trusted-ips".into(), "127.0.0.1".into());
    feed.bans = DenyUpdate {
        added: networks(added),
        removed: networks(removed),
        exempt: networks(&["127.0.0.1/32"]),
    };
    feed
}

fn request(path: &str, forwarded_for: &str) -> String {
    format!(
        "GET {path} HTTP/1.1\r\nHost: web.test\r\nX-Forwarded-For: {forwarded_for}\r\nConnection: close\r\n\r\n"
    )
}

async fn status(fixture: &Fixture, preamble: &str, forwarded_for: &str) -> String {
    let response = raw(
        fixture.http(),
        &format!("{preamble}{}", request("/", forwarded_for)),
    )
    .await;
    response.split(' ').nth(1).unwrap().to_string()
}

#[tokio::test]
async fn a_banned_client_is_refused_whatever_it_claims() {
    let task = Task::new("a").await;
    let mut fixture = Fixture::new(banning(&task, &["203.0.113.0/24", "127.0.0.0/8"], &[])).await;
    // A feed without changes keeps the bans.
    fixture.send_feed(banning(&task, &[], &[])).await;
    for claim in [
        "203.0.113.7",
        "192.0.2.9, 203.0.113.7",
        "203.0.113.7:50123",
        "[::ffff:203.0.113.7]",
        "[::ffff:203.0.113.7]:50123",
        "\u{e9}, 203.0.113.7",
        "192.0.2.9\r\nX-Forwarded-For: 203.0.113.7",
    ] {
        assert_eq!(status(&fixture, "", claim).await, "403", "{claim}");
    }
    assert_eq!(status(&fixture, PROXY, "192.0.2.9").await, "403");
    assert_eq!(status(&fixture, "", "203.0.113.7, 192.0.2.9").await, "200");
    assert_eq!(status(&fixture, "", "127.0.0.1").await, "200");
    fixture.send_feed(banning(&task, &[], &["203.0.113.0/24"])).await;
    assert_eq!(status(&fixture, PROXY, "192.0.2.9").await, "200");
    fixture.stop().await;
    assert_eq!(
        fixture.counted().await["deny-list@internal"].responses,
        [0, 0, 0, 8, 0]
    );
}

#[tokio::test]
async fn a_ban_ends_only_the_open_requests_of_its_client() {
    let task = Task::new("a").await;
    let mut fixture = Fixture::new(banning(&task, &[], &[])).await;
    let mut streams = Vec::new();
    for (preamble, client) in [("", "203.0.113.7"), (PROXY, "192.0.2.9"), ("", "192.0.2.9")] {
        let mut stream = TcpStream::connect(fixture.http()).await.unwrap();
        // The response is larger than all buffers, so the request stays open until the client reads it.
        let text = format!("{preamble}{}", request("/bytes/50000000", client));
        stream.write_all(text.as_bytes()).await.unwrap();
        stream.read_u8().await.unwrap();
        streams.push(stream);
    }
    fixture.send_feed(banning(&task, &["203.0.113.7/32"], &[])).await;
    let mut completed = Vec::new();
    for mut stream in streams {
        let size = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        completed.push(size.is_ok_and(|size| size > 50_000_000));
    }
    assert_eq!(completed, [false, false, true]);
}
