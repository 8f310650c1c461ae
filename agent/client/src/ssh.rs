//! Connects to a remote agent as the docker CLI does: `ssh` runs `docker system dial-stdio` on the host,
//! which joins its standard input and output to Docker's socket.

use std::fmt;
use std::os::fd::OwnedFd;

use anyhow::{Context, ensure};
use hyper::Uri;
use tokio::net::UnixStream;
use tokio::process::Command;

/// A parsed `ssh://[USER@]HOST[:PORT][/SOCKET]`.
#[derive(Debug, PartialEq, Eq)]
pub struct SshTarget {
    url: String,
    arguments: Vec<String>,
}

impl SshTarget {
    pub(crate) fn parse(url: &str) -> anyhow::Result<SshTarget> {
        const USAGE: &str = "expected ssh://[USER@]HOST[:PORT][/SOCKET], without a password";
        let uri: Uri = url.parse().context(USAGE)?;
        let authority = uri.authority().context(USAGE)?;
        let host = authority.host().trim_matches(['[', ']']);
        // Allow only plain characters in the socket's path, because the remote shell interprets it.
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
        ensure!(
            !host.is_empty() && uri.query().is_none() && uri.path().chars().all(is_plain),
            USAGE
        );
        // The connect timeout is shorter than the request timeout, so that the user sees the error message of
        // `ssh`.
        let mut arguments = vec!["-T", "-o", "ConnectTimeout=10"];
        let mut address = authority.as_str();
        if let Some((user, rest)) = address.rsplit_once('@') {
            ensure!(!user.is_empty() && !user.contains(':'), USAGE);
            arguments.extend(["-l", user]);
            address = rest;
        }
        if let Some(port) = address
            .strip_prefix(authority.host())
            .and_then(|rest| rest.strip_prefix(':'))
        {
            port.parse::<u16>().context(USAGE)?;
            arguments.extend(["-p", port]);
        }
        arguments.extend(["--", host, "docker"]);
        let socket = format!("--host=unix://{}", uri.path());
        if uri.path().len() > 1 {
            arguments.push(&socket);
        }
        arguments.extend(["system", "dial-stdio"]);
        Ok(SshTarget {
            url: url.to_string(),
            arguments: arguments.into_iter().map(str::to_string).collect(),
        })
    }

    /// Starts `ssh`, which exits when the returned stream closes. It prints its own errors and prompts.
    pub(crate) fn connect(&self, mut ssh: Command) -> anyhow::Result<UnixStream> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        let theirs = OwnedFd::from(theirs);
        ssh.args(&self.arguments)
            .stdin(theirs.try_clone()?)
            .stdout(theirs);
        ssh.spawn().with_context(|| format!("run ssh to reach {self}"))?;
        ours.set_nonblocking(true)?;
        Ok(UnixStream::from_std(ours)?)
    }
}

impl fmt::Display for SshTarget {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.url)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn ssh_carries_the_connection() {
        for (url, arguments) in [
            ("ssh://manager", "-- manager docker"),
            (
                "ssh://deploy@[2001:db8::1]:2222/run/skep/docker.sock",
                "-l deploy -p 2222 -- 2001:db8::1 docker --host=unix:///run/skep/docker.sock",
            ),
        ] {
            let mut stand_in = Command::new("sh");
            stand_in.args(["-c", r#"echo "$*"; cat"#, "ssh"]);
            let mut stream = SshTarget::parse(url).unwrap().connect(stand_in).unwrap();
            stream.write_all(b"request").await.unwrap();
            stream.shutdown().await.unwrap();
            let mut output = String::new();
            stream.read_to_string(&mut output).await.unwrap();
            assert_eq!(
                output,
                format!("-T -o ConnectTimeout=10 {arguments} system dial-stdio\nrequest")
            );
        }
    }

    #[test]
    fn invalid_addresses_are_refused() {
        for url in [
            "ssh://",
            "ssh://me:secret@host",
            "ssh://host:port",
            "ssh://host/a;b",
            "ssh://host?x",
        ] {
            assert!(SshTarget::parse(url).is_err(), "{url}");
        }
    }
}
