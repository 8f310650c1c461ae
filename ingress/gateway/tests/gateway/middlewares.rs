//! Tests the middlewares that are slow or need the network: authentication services, custom error pages and
//! password checks.

use http::StatusCode;
use http_body_util::BodyExt;
use skep_routing::feed::{ExposedService, Feed, Labels};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::backend::{PORT, Task, service};
use crate::client::{fetch, json_body, raw, request};
use crate::fixture::Fixture;

#[tokio::test]
async fn forward_auth_controls_access() {
    let task = Task::new("a").await;
    let auth = Task::new("auth").await;
    let mut fixture = Fixture::new(Feed::default()).await;
    let guarded = |path: &str, port: u16| {
        let address = format!("http://{}:{port}{path}", auth.backend.address);
        let labels = [
            ("traefik.http.routers.web.middlewares", "auth"),
            ("traefik.http.middlewares.auth.forwardauth.address", &address),
        ];
        Feed {
            services: vec![service(&[&task], &labels)],
            ..Feed::default()
        }
    };
    for (path, port, status) in [
        ("/", PORT, StatusCode::OK),
        ("/status/401", PORT, StatusCode::UNAUTHORIZED),
        ("/", PORT + 1, StatusCode::INTERNAL_SERVER_ERROR),
    ] {
        fixture.send_feed(guarded(path, port)).await;
        let response = fetch(fixture.http(), request("POST", "/")).await;
        assert_eq!(response.status(), status, "{path}");
    }
}

#[tokio::test]
async fn error_pages_are_fetched_from_another_service() {
    let task = Task::new("a").await;
    let pages = Task::new("pages").await;
    let labels = [
        ("traefik.http.routers.web.middlewares", "frames,pages"),
        ("traefik.http.middlewares.frames.headers.framedeny", "true"),
        ("traefik.http.middlewares.pages.errors.status", "500-599"),
        ("traefik.http.middlewares.pages.errors.service", "pages"),
        ("traefik.http.middlewares.pages.errors.query", "/page-{status}"),
    ];
    let port = PORT.to_string();
    let own = [
        ("traefik.enable", "true"),
        ("traefik.http.routers.pages.rule", "Host(`pages.test`)"),
        ("traefik.http.services.pages.loadbalancer.server.port", &port),
    ];
    let second = ExposedService {
        id: "pages".to_owned(),
        name: "pages".to_owned(),
        labels: Labels::from_iter(own.map(|(name, value)| (name.to_owned(), value.to_owned()))),
        tasks: vec![pages.backend.clone()],
        ..ExposedService::default()
    };
    let feed = |tasks: &[&Task]| Feed {
        services: vec![service(tasks, &labels), second.clone()],
        ..Feed::default()
    };
    let mut fixture = Fixture::new(feed(&[&task])).await;
    let mut failing = request("GET", "/status/503");
    for language in ["de", "en"] {
        failing
            .headers_mut()
            .append("accept-language", language.parse().unwrap());
    }
    let response = fetch(fixture.http(), failing).await;
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(response.headers()["x-frame-options"], "DENY");
    let page = json_body(response).await;
    assert_eq!(
        (&page["task"], &page["path"]),
        (&"pages".into(), &"/page-503".into())
    );
    assert_eq!(page["headers"]["host"][0], "web.test");
    assert_eq!(page["headers"]["accept-language"][1], "en");
    // Other statuses are unchanged.
    let response = fetch(fixture.http(), request("GET", "/status/404")).await;
    assert_eq!(
        response.into_body().collect().await.unwrap().to_bytes(),
        "of the task"
    );
    // The gateway's own errors get the page, too.
    let absent = Task::absent("absent");
    fixture.send_feed(feed(&[&absent])).await;
    let response = fetch(fixture.http(), request("GET", "/")).await;
    assert_eq!(response.status(), StatusCode::BAD_GATEWAY);
    assert_eq!(response.headers()["x-frame-options"], "DENY");
    assert_eq!(json_body(response).await["path"], "/page-502");
    fixture.send_feed(feed(&[])).await;
    let response = fetch(fixture.http(), request("GET", "/")).await;
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(json_body(response).await["path"], "/page-503");
}

#[tokio::test]
async fn middlewares_change_the_headers_of_gateway_errors() {
    let absent = Task::absent("absent");
    let labels = [
        ("traefik.http.routers.web.middlewares", "frames,small"),
        ("traefik.http.middlewares.frames.headers.framedeny", "true"),
        (
            "traefik.http.middlewares.small.buffering.maxrequestbodybytes",
            "1",
        ),
    ];
    let feed = |tasks: &[&Task]| Feed {
        services: vec![service(tasks, &labels)],
        ..Feed::default()
    };
    let mut fixture = Fixture::new(feed(&[&absent])).await;
    let response = fetch(fixture.http(), request("GET", "/")).await;
    assert_eq!(response.status(), StatusCode::BAD_GATEWAY);
    assert_eq!(response.headers()["x-frame-options"], "DENY");
    let large = "POST / HTTP/1.1\r\nHost: web.test\r\nConnection: close\r\nContent-Length: 2\r\n\r\nxx";
    let response = raw(fixture.http(), large).await;
    assert!(response.starts_with("HTTP/1.1 413"), "{response}");
    assert!(response.contains("DENY"), "{response}");
    fixture.send_feed(feed(&[])).await;
    let response = fetch(fixture.http(), request("GET", "/")).await;
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(response.headers()["x-frame-options"], "DENY");
}

#[tokio::test]
async fn basic_auth_requires_password() {
    let task = Task::new("a").await;
    // "secret", with a cost that takes some time.
    let hash = bcrypt::hash("secret", 10).unwrap();
    let users = format!("user:{hash}");
    let labels = [
        ("traefik.http.routers.web.middlewares", "auth"),
        ("traefik.http.middlewares.auth.basicauth.users", &users[..]),
    ];
    let feed = Feed {
        services: vec![service(&[&task], &labels)],
        ..Feed::default()
    };
    let fixture = Fixture::new(feed).await;
    assert_eq!(
        fetch(fixture.http(), request("GET", "/")).await.status(),
        StatusCode::UNAUTHORIZED
    );
    for (word, status) in [
        ("dXNlcjp3cm9uZw==", StatusCode::UNAUTHORIZED),
        ("dXNlcjpzZWNyZXQ=", StatusCode::OK),
    ] {
        let mut request = request("GET", "/");
        request
            .headers_mut()
            .insert("authorization", format!("Basic {word}").parse().unwrap());
        assert_eq!(fetch(fixture.http(), request).await.status(), status, "{word}");
    }
}

#[tokio::test]
async fn request_body_limit_is_enforced() {
    let task = Task::new("a").await;
    let absent = Task::absent("absent");
    let labels = [
        ("traefik.http.routers.web.middlewares", "small"),
        (
            "traefik.http.middlewares.small.buffering.maxrequestbodybytes",
            "1000",
        ),
    ];
    let feed = Feed {
        services: vec![service(&[&task, &absent], &labels)],
        ..Feed::default()
    };
    let fixture = Fixture::new(feed).await;
    for (size, status) in [(1000, "200"), (1001, "413")] {
        let body = "x".repeat(size);
        let head = "POST / HTTP/1.1\r\nHost: web.test\r\nConnection: close\r\n";
        for _ in 0..10 {
            let known = format!("{head}Content-Length: {size}\r\n\r\n{body}");
            let chunked = format!("{head}Transfer-Encoding: chunked\r\n\r\n{size:x}\r\n{body}\r\n0\r\n\r\n");
            for request in [known, chunked] {
                let response = raw(fixture.http(), &request).await;
                assert!(
                    response.starts_with(&format!("HTTP/1.1 {status}")),
                    "{size}: {response}"
                );
            }
        }
    }
}

#[tokio::test]
async fn response_body_limit_is_enforced() {
    let chunked = Task::raw("chunked", async |mut stream| {
        assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
        let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        let parts = format!("{head}3e8\r\n{0}\r\n3e8\r\n{0}\r\n0\r\n\r\n", "x".repeat(1000));
        stream.write_all(parts.as_bytes()).await.unwrap();
    });
    let task = Task::new("a").await;
    let chunked = chunked.await;
    let labels = [
        ("traefik.http.routers.web.middlewares", "small"),
        (
            "traefik.http.middlewares.small.buffering.maxresponsebodybytes",
            "1000",
        ),
    ];
    let feed = |task| Feed {
        services: vec![service(&[task], &labels)],
        ..Feed::default()
    };
    let mut fixture = Fixture::new(feed(&task)).await;
    for (method, size, status) in [("GET", 1000, 200), ("GET", 1001, 500), ("HEAD", 1001, 200)] {
        let response = fetch(fixture.http(), request(method, &format!("/text/{size}"))).await;
        assert_eq!(response.status(), status, "{method} {size}");
    }
    fixture.send_feed(feed(&chunked)).await;
    let response = fetch(fixture.http(), request("GET", "/")).await;
    // The body that arrived with the head is checked before anything is sent to the client.
    let is_refused = response.status() == StatusCode::INTERNAL_SERVER_ERROR;
    assert!(is_refused || response.into_body().collect().await.is_err());
}
