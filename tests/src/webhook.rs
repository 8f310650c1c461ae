//! A web server outside the swarm that stores the JSON posted to it. It stands in for a chat service that
//! receives alerts.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use nix::sched::{CloneFlags, setns};
use parking_lot::Mutex;
use serde_json::Value;

use crate::client::Client;

const IO_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves until the tests end.
#[derive(Clone)]
pub struct Webhook {
    address: SocketAddr,
    taken: Arc<Mutex<Vec<Value>>>,
    status: Arc<AtomicU16>,
}

impl Webhook {
    /// Listens at the client's address.
    pub fn start(client: &Client) -> Result<Webhook> {
        // Uses any free port, because an earlier webhook may still be listening.
        let address = SocketAddr::from((client.address(), 0));
        let network = client.space().netns();
        // A socket stays in the network namespace of the thread that made it.
        let listener = thread::spawn(move || -> Result<TcpListener> {
            let file = File::open(&network).with_context(|| format!("open {network}"))?;
            setns(file, CloneFlags::CLONE_NEWNET).context("enter the client's network")?;
            Ok(TcpListener::bind(address)?)
        });
        let listener = listener.join().map_err(|_| anyhow!("the thread panicked"))??;
        let webhook = Webhook {
            address: listener.local_addr()?,
            taken: Arc::default(),
            status: Arc::new(AtomicU16::new(200)),
        };
        let served = webhook.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if let Err(error) = served.handle(stream) {
                    eprintln!("the webhook: {error:#}");
                }
            }
        });
        Ok(webhook)
    }

    /// Returns the webhook's URL. `path` is its secret part.
    pub fn url(&self, path: &str) -> String {
        format!("http://{}/{path}", self.address)
    }

    /// Sets the status of later responses. Only requests that get 200 are stored.
    pub fn set_status(&self, status: u16) {
        self.status.store(status, Ordering::SeqCst);
    }

    pub fn received(&self) -> Vec<Value> {
        self.taken.lock().clone()
    }

    fn handle(&self, stream: TcpStream) -> Result<()> {
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        let mut reader = BufReader::new(stream);
        let mut length = 0;
        let mut text = "ok".to_string();
        loop {
            let mut line = String::new();
            reader.read_line(&mut line)?;
            // Like a careless or hostile server, it echoes the token and clears the reader's screen.
            if let Some((_, token)) = line.split_once("Bearer ") {
                text = format!("ok, {} \x1b[2J", token.trim());
            }
            let line = line.trim().to_ascii_lowercase();
            if let Some(value) = line.strip_prefix("content-length:") {
                length = value.trim().parse()?;
            }
            if line.is_empty() {
                break;
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body)?;
        let status = self.status.load(Ordering::SeqCst);
        if status == 200 {
            let body = serde_json::from_slice(&body)?;
            self.taken.lock().push(body);
        }
        let length = text.len();
        let response =
            format!("HTTP/1.1 {status} x\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{text}");
        Ok(reader.into_inner().write_all(response.as_bytes())?)
    }
}
