//! `skep-testbox registry`: a password-protected image registry for `docker pull`. It follows the Registry
//! HTTP API v2 (distribution/docs/content/spec/api.md).

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::arguments::Arguments;

/// The first byte that a TLS client sends.
const TLS_HANDSHAKE: u8 = 0x16;

struct Registry {
    /// Holds `manifests/REFERENCE` (a tag's is a link to its digest's) and `blobs/DIGEST`, for repositories
    /// of any name.
    root: PathBuf,
    /// Value of the header that clients have to send.
    authorization: String,
}

/// Serves until the process is killed; prints a line for each request.
pub fn serve(arguments: &Arguments<'_>) -> Result<(), String> {
    let port: u16 = arguments.number("--port", 5000);
    let registry = Arc::new(Registry {
        root: PathBuf::from(arguments.first()?),
        authorization: format!("Basic {}", arguments.value("--auth").ok_or("--auth is missing")?),
    });
    let listener =
        TcpListener::bind(("0.0.0.0", port)).map_err(|error| format!("listen on TCP {port}: {error}"))?;
    println!("serving on port {port}");
    for connection in listener.incoming() {
        let connection = connection.map_err(|error| format!("accept: {error}"))?;
        let registry = Arc::clone(&registry);
        std::thread::spawn(move || {
            if let Err(error) = registry.handle(connection) {
                eprintln!("connection ended: {error}");
            }
        });
    }
    Ok(())
}

impl Registry {
    fn handle(&self, mut connection: TcpStream) -> std::io::Result<()> {
        connection.set_read_timeout(Some(Duration::from_secs(30)))?;
        let mut reader = BufReader::new(connection.try_clone()?);
        if reader.fill_buf()?.first() == Some(&TLS_HANDSHAKE) {
            // dockerd tries TLS first. With the containerd image store, it falls back to HTTP only after an
            // HTTP response.
            connection.write_all(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")?;
            // Closing with unread data would reset the connection.
            return std::io::copy(&mut reader, &mut std::io::sink()).map(drop);
        }
        let mut lines = reader.lines();
        let request = lines.next().transpose()?.unwrap_or_default();
        let mut words = request.split_whitespace();
        let method = words.next().unwrap_or_default();
        let path = words.next().unwrap_or_default();
        let mut known = false;
        for line in lines {
            let line = line?;
            if line.is_empty() {
                break;
            }
            let (name, value) = line.split_once(':').unwrap_or_default();
            known |= name.eq_ignore_ascii_case("authorization") && value.trim() == self.authorization;
        }
        println!("{method} {path} {}", if known { "known" } else { "unknown" });
        let head = "Docker-Distribution-Api-Version: registry/2.0\r\nConnection: close\r\n";
        if !known {
            let challenge = "WWW-Authenticate: Basic realm=\"registry\"";
            return write!(
                connection,
                "HTTP/1.1 401 Unauthorized\r\n{head}{challenge}\r\nContent-Length: 0\r\n\r\n"
            );
        }
        if path == "/v2/" {
            return write!(
                connection,
                "HTTP/1.1 200 OK\r\n{head}Content-Length: 2\r\n\r\n{{}}"
            );
        }
        let Some((file, kind)) = self.find(path) else {
            // The Engine reports a missing image only for the error code of the distribution specification.
            let error = r#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown"}]}"#;
            let body = if method == "GET" { error } else { "" };
            return write!(
                connection,
                "HTTP/1.1 404 Not Found\r\n{head}Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
                error.len()
            );
        };
        let digest = file
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let mut content = File::open(&file)?;
        let length = content.metadata()?.len();
        write!(
            connection,
            "HTTP/1.1 200 OK\r\n{head}Content-Type: {kind}\r\nDocker-Content-Digest: {digest}\r\nContent-Length: {length}\r\n\r\n"
        )?;
        if method == "GET" {
            std::io::copy(&mut content, &mut connection)?;
        }
        connection.flush()
    }

    /// The file behind `/v2/NAME/manifests/REFERENCE` or `/v2/NAME/blobs/DIGEST`, and its type.
    fn find(&self, path: &str) -> Option<(PathBuf, &'static str)> {
        let (front, reference) = path.rsplit_once('/')?;
        let (dir, kind) = match front.rsplit_once('/')?.1 {
            "manifests" => (
                "manifests",
                "application/vnd.docker.distribution.manifest.v2+json",
            ),
            "blobs" => ("blobs", "application/octet-stream"),
            _ => return None,
        };
        let file = self.root.join(dir).join(Path::new(reference).file_name()?);
        Some((file.canonicalize().ok()?, kind))
    }
}
