//! A minimal reverse proxy on pingora. `cargo xtask bench gateway` compares the gateway with it, to separate
//! the cost of Skep's code from that of the library.
//!
//! The proxy uses the gateway's allocator and TLS provider, and sets the same forwarding headers. It has no
//! routes, limits or counters.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::anyhow;
use async_trait::async_trait;
use clap::Parser;
use http::header::HOST;
use pingora_core::listeners::tls::TlsSettings;
use pingora_core::server::Server;
use pingora_core::server::configuration::ServerConf;
use pingora_core::upstreams::peer::HttpPeer;
use pingora_http::RequestHeader;
use pingora_proxy::{ProxyHttp, Session, http_proxy_service};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
struct Options {
    #[arg(long)]
    http_port: u16,
    #[arg(long)]
    https_port: u16,
    /// A PEM file with the certificate and its key.
    #[arg(long)]
    pem: String,
    #[arg(long)]
    threads: usize,
    /// The backends, which get requests in turn.
    #[arg(required = true)]
    backends: Vec<SocketAddr>,
}

struct Proxy {
    options: Options,
    requests: AtomicUsize,
}

#[async_trait]
impl ProxyHttp for Proxy {
    type CTX = ();

    fn new_ctx(&self) {}

    async fn upstream_peer(&self, _: &mut Session, (): &mut ()) -> pingora_core::Result<Box<HttpPeer>> {
        let backends = &self.options.backends;
        let backend = backends[self.requests.fetch_add(1, Ordering::Relaxed) % backends.len()];
        Ok(Box::new(HttpPeer::new(backend, false, String::new())))
    }

    async fn upstream_request_filter(
        &self,
        session: &mut Session,
        request: &mut RequestHeader,
        (): &mut (),
    ) -> pingora_core::Result<()> {
        if let Some(client) = session.client_addr().and_then(|address| address.as_inet()) {
            let client = client.ip().to_string();
            request.insert_header("x-forwarded-for", &client)?;
            request.insert_header("x-real-ip", client)?;
        }
        if let Some(host) = request.headers.get(HOST).cloned() {
            request.insert_header("x-forwarded-host", host)?;
        }
        let is_tls = session.digest().is_some_and(|digest| digest.ssl_digest.is_some());
        let (scheme, port) = if is_tls {
            ("https", self.options.https_port)
        } else {
            ("http", self.options.http_port)
        };
        request.insert_header("x-forwarded-proto", scheme)?;
        request.insert_header("x-forwarded-port", port)?;
        request.insert_header("x-forwarded-server", "pingora")
    }
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    skep_common::crypto_provider()
        .install_default()
        .map_err(|_| anyhow!("a TLS provider is installed already"))?;
    let config = ServerConf {
        threads: options.threads,
        // The gateway also runs one runtime per thread.
        work_stealing: false,
        ..ServerConf::default()
    };
    let mut tls = TlsSettings::intermediate(&options.pem, &options.pem)?;
    tls.enable_h2();
    let [http, https] = [options.http_port, options.https_port].map(|port| format!("0.0.0.0:{port}"));
    let mut server = Server::new_with_opt_and_conf(None, config);
    server.bootstrap();
    let requests = AtomicUsize::new(0);
    let mut service = http_proxy_service(&server.configuration, Proxy { options, requests });
    service.add_tcp(&http);
    service.add_tls_with_settings(&https, None, tls);
    server.add_service(service);
    server.run_forever()
}
