//! Tests which task gets a request, and what happens if that task refuses the request.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use skep_routing::feed::Feed;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use crate::backend::{PORT, Task, feed, labelled, service};
use crate::client::{fetch, get, http2, json_body, request, try_fetch};
use crate::fixture::{Fixture, until};

#[tokio::test]
async fn errors_have_the_status_that_traefik_gives_them() {
    let broken = Task::raw("broken", async |stream| drop(stream)).await;
    let absent = Task::absent("absent");
    let mut fixture = Fixture::new(Feed::default()).await;
    let status = async |fixture: &Fixture| fetch(fixture.http(), request("GET", "/")).await.status();
    assert_eq!(status(&fixture).await, StatusCode::NOT_FOUND, "no router");
    fixture.send_feed(feed(&[])).await;
    assert_eq!(status(&fixture).await, StatusCode::SERVICE_UNAVAILABLE, "no task");
    fixture.send_feed(feed(&[&absent])).await;
    assert_eq!(
        status(&fixture).await,
        StatusCode::BAD_GATEWAY,
        "a task that refuses"
    );
    fixture.send_feed(feed(&[&broken])).await;
    assert_eq!(
        status(&fixture).await,
        StatusCode::BAD_GATEWAY,
        "a task that breaks off"
    );
    // Its accept queue holds one connection, and the server never accepts.
    let full = Task::absent("full");
    let address = SocketAddr::new(full.backend.address, PORT);
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(address).unwrap();
    let _listener = socket.listen(0).unwrap();
    let _first = TcpStream::connect(address).await.unwrap();
    fixture.send_feed(feed(&[&full])).await;
    assert_eq!(
        status(&fixture).await,
        StatusCode::GATEWAY_TIMEOUT,
        "a task that is silent"
    );
}

#[tokio::test]
async fn refused_connection_is_retried_on_another_task() {
    let one = Task::new("a").await;
    let other = Task::absent("b");
    let fixture = Fixture::new(feed(&[&one, &other])).await;
    for _ in 0..20 {
        assert_eq!(get(fixture.http(), "/").await["task"], "a");
        // Even a non-idempotent request is retried, because nothing of it was sent.
        assert_eq!(
            json_body(fetch(fixture.http(), request("POST", "/")).await).await["task"],
            "a"
        );
    }
}

/// A task that reads a request and does not respond may have executed it.
#[tokio::test]
async fn only_idempotent_requests_are_retried() {
    let received = Arc::new(AtomicU32::new(0));
    let counted = received.clone();
    let broken = Task::raw("broken", move |mut stream| {
        let received = counted.clone();
        async move {
            let mut request = [0; 1024];
            let read = stream.read(&mut request).await.unwrap();
            let is_probe = request.starts_with(b"OPTIONS * ");
            received.fetch_add(u32::from(read > 0 && !is_probe), Ordering::Relaxed);
        }
    });
    let broken = broken.await;
    let healthy = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&broken, &healthy])).await;
    for _ in 0..20 {
        assert_eq!(get(fixture.http(), "/").await["task"], "a");
    }
    let received_gets = received.load(Ordering::Relaxed);
    let mut failed = 0;
    for _ in 0..20 {
        let status = fetch(fixture.http(), request("POST", "/")).await.status();
        failed += u32::from(status == StatusCode::BAD_GATEWAY);
    }
    assert_eq!(received.load(Ordering::Relaxed) - received_gets, failed);
    assert!(failed > 0);
}

async fn is_complete(response: hyper::Result<Response<Incoming>>) -> bool {
    match response {
        Ok(response) if response.status() == StatusCode::OK => response.into_body().collect().await.is_ok(),
        Ok(_) | Err(_) => false,
    }
}

/// A truncated file must not look like a short one. If the gateway notices the truncation early enough, it
/// sends no response at all.
#[tokio::test]
async fn truncated_response_never_appears_complete() {
    for head in [
        "Content-Length: 100\r\n\r\npart",
        "Transfer-Encoding: chunked\r\n\r\n4\r\npart\r\n",
    ] {
        let task = Task::raw("a", move |mut stream| async move {
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            stream
                .write_all(format!("HTTP/1.1 200 OK\r\n{head}").as_bytes())
                .await
                .unwrap();
        });
        let task = task.await;
        let fixture = Fixture::new(feed(&[&task])).await;
        let response = try_fetch(fixture.http(), request("GET", "/")).await;
        assert!(!is_complete(response).await, "{head}");
        let request = Request::get("https://web.test/")
            .body(Full::<Bytes>::default())
            .unwrap();
        let response = http2(fixture.https()).await.send_request(request).await;
        assert!(!is_complete(response).await, "HTTP/2, {head}");
    }
}

/// The gateway keeps connections to tasks. A task that has just stopped leaves some behind.
#[tokio::test]
async fn stopped_task_loses_no_request() {
    let mut old = Task::new("old").await;
    let mut fixture = Fixture::new(feed(&[&old])).await;
    for round in 0..5 {
        let open = (0..8).map(|_| get(fixture.http(), "/"));
        futures_util::future::join_all(open).await;
        let new = Task::new(&format!("new-{round}")).await;
        fixture.send_feed(feed(&[&new])).await;
        old.kill();
        assert_eq!(get(fixture.http(), "/").await["task"], format!("new-{round}"));
        old = new;
    }
}

#[tokio::test]
async fn a_connection_that_the_task_closes_is_no_error() {
    // The task closes each connection at its second request without a response, as after an idle timeout.
    let task = Task::raw("a", async |mut stream| {
        assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
        stream
            .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")
            .await
            .unwrap();
        stream.readable().await.unwrap();
    });
    let task = task.await;
    let fixture = Fixture::new(feed(&[&task])).await;
    for _ in 0..10 {
        get(fixture.http(), "/").await;
    }
}

/// Many servers close idle connections after a few seconds, and a request that comes at this moment can be
/// lost.
#[tokio::test]
async fn expired_idle_connection_is_not_reused() {
    let connections = Arc::new(AtomicU32::new(0));
    let counted = connections.clone();
    let task = Task::raw("a", move |mut stream| {
        counted.fetch_add(1, Ordering::Relaxed);
        async move {
            while stream.read(&mut [0; 4096]).await.is_ok_and(|read| read > 0) {
                let response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}";
                stream.write_all(response).await.unwrap();
            }
        }
    });
    let task = task.await;
    let fixture = Fixture::new(feed(&[&task])).await;
    // All on one connection, since each thread of the gateway has its own connections to tasks.
    let mut client = TcpStream::connect(fixture.http()).await.unwrap();
    let mut post = async || {
        let request = b"POST / HTTP/1.1\r\nHost: web.test\r\nContent-Length: 0\r\n\r\n";
        client.write_all(request).await.unwrap();
        let mut response = [0; 4096];
        let size = client.read(&mut response).await.unwrap();
        assert!(response[..size].starts_with(b"HTTP/1.1 200"));
    };
    post().await;
    let before = connections.load(Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(2)).await;
    post().await;
    assert_eq!(connections.load(Ordering::Relaxed), before + 1);
}

#[tokio::test]
async fn requests_in_progress_outlive_their_task_in_the_feed() {
    let old = Task::new("old").await;
    let new = Task::new("new").await;
    let mut fixture = Fixture::new(feed(&[&old])).await;
    let mut events = fetch(fixture.http(), request("GET", "/events")).await;
    events.frame().await.unwrap().unwrap();
    fixture.send_feed(feed(&[&new])).await;
    assert_eq!(get(fixture.http(), "/").await["task"], "new");
    old.next.notify_one();
    assert_eq!(
        events.frame().await.unwrap().unwrap().into_data().unwrap(),
        "data: 1\n\n"
    );
}

#[tokio::test]
async fn busy_tasks_get_fewer_requests() {
    let busy = Task::new("busy").await;
    let idle = Task::new("idle").await;
    let mut fixture = Fixture::new(feed(&[&busy])).await;
    // They keep the task busy until they are dropped.
    let open = (0..10).map(|_| fetch(fixture.http(), request("GET", "/events")));
    let _open = futures_util::future::join_all(open).await;
    fixture.send_feed(feed(&[&busy, &idle])).await;
    for _ in 0..20 {
        assert_eq!(get(fixture.http(), "/").await["task"], "idle");
    }
}

#[tokio::test]
async fn sticky_cookie_selects_same_task() {
    let tasks = [Task::new("a").await, Task::new("b").await, Task::new("c").await];
    let labels = [
        ("traefik.http.services.web.loadbalancer.sticky.cookie", "true"),
        (
            "traefik.http.services.web.loadbalancer.sticky.cookie.name",
            "place",
        ),
    ];
    let sticky = |tasks: &[&Task]| Feed {
        services: vec![service(tasks, &labels)],
        ..Feed::default()
    };
    let mut fixture = Fixture::new(sticky(&[&tasks[0], &tasks[1], &tasks[2]])).await;
    let first = fetch(fixture.http(), request("GET", "/")).await;
    let cookie = first.headers()["set-cookie"].to_str().unwrap().to_owned();
    let cookie = cookie.split(';').next().unwrap().to_owned();
    assert!(
        cookie.starts_with("place=") && !cookie.contains("127"),
        "{cookie}"
    );
    let id = json_body(first).await["task"].clone();
    let again = async |fixture: &Fixture| {
        let mut again = request("GET", "/");
        again
            .headers_mut()
            .insert("cookie", format!("a=b; {cookie}").parse().unwrap());
        let response = fetch(fixture.http(), again).await;
        (
            response.headers().contains_key("set-cookie"),
            json_body(response).await["task"].clone(),
        )
    };
    for _ in 0..10 {
        assert_eq!(again(&fixture).await, (false, id.clone()));
    }
    // Once that task is gone, the client is led to another one.
    let left: Vec<&Task> = tasks.iter().filter(|task| id != task.backend.task_id).collect();
    fixture.send_feed(sticky(&left)).await;
    let (is_new, other) = again(&fixture).await;
    assert!(is_new && other != id);
}

#[tokio::test]
async fn all_tasks_get_requests() {
    let tasks = [Task::new("a").await, Task::new("b").await, Task::new("c").await];
    let fixture = Fixture::new(feed(&[&tasks[0], &tasks[1], &tasks[2]])).await;
    let mut seen = BTreeSet::new();
    while seen.len() < 3 {
        seen.insert(get(fixture.http(), "/").await["task"].to_string());
    }
}

#[tokio::test]
async fn lbswarm_sends_requests_to_the_virtual_ip() {
    let task = Task::new("task").await;
    let vip = Task::new("vip").await;
    let mut feed = labelled(&task, &[("traefik.swarm.lbswarm", "true")]);
    feed.services[0].vip = Some(vip.backend.address);
    let fixture = Fixture::new(feed).await;
    assert_eq!(get(fixture.http(), "/").await["task"], "vip");
}

#[tokio::test]
async fn client_disconnect_frees_its_task() {
    let ended = Arc::new(AtomicU32::new(0));
    let counted = ended.clone();
    let silent = Task::raw("silent", move |mut stream| {
        let ended = counted.clone();
        async move {
            while stream.read(&mut [0; 1024]).await.is_ok_and(|read| read > 0) {}
            ended.fetch_add(1, Ordering::Relaxed);
        }
    });
    let silent = silent.await;
    let fixture = Fixture::new(feed(&[&silent])).await;
    let mut stream = tokio::net::TcpStream::connect(fixture.http()).await.unwrap();
    stream
        .write_all(b"GET / HTTP/1.1\r\nHost: web.test\r\n\r\n")
        .await
        .unwrap();
    drop(stream);
    until(|| ended.load(Ordering::Relaxed) == 1).await;
}
