//! The request that makes the root helper start a program.
//!
//! The client sends one byte with its three standard streams (unix(7), SCM_RIGHTS), and one line of JSON. The
//! helper responds with one byte, the exit code, or with the text of an error. The client ends its side of the
//! stream to stop the program.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, IoSlice, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};

const CONTROL_LEN: usize = rustix::cmsg_space!(ScmRights(3));

#[derive(Serialize, Deserialize)]
pub struct Request {
    program: OsString,
    arguments: Vec<OsString>,
    variables: Vec<(OsString, OsString)>,
    directory: PathBuf,
}

impl Request {
    /// The program gets the environment and the working directory of this process, and the variables that
    /// `command` sets.
    pub fn new(command: &Command) -> Result<Self> {
        let mut variables: BTreeMap<_, _> = std::env::vars_os().collect();
        let set = command.get_envs();
        variables.extend(set.filter_map(|(name, value)| Some((name.into(), value?.into()))));
        // These variables name the user's directories, in which root must create nothing.
        variables.retain(|name, _| !name.as_encoded_bytes().starts_with(b"XDG_"));
        Ok(Self {
            program: command.get_program().into(),
            arguments: command.get_args().map(Into::into).collect(),
            variables: variables.into_iter().collect(),
            directory: std::env::current_dir()?,
        })
    }

    pub fn send(&self, mut stream: &UnixStream) -> Result<()> {
        let (stdin, stdout, stderr) = (io::stdin(), io::stdout(), io::stderr());
        let files = [stdin.as_fd(), stdout.as_fd(), stderr.as_fd()];
        let mut space = [MaybeUninit::uninit(); CONTROL_LEN];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&files));
        sendmsg(stream, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
        Ok(stream.write_all((serde_json::to_string(self)? + "\n").as_bytes())?)
    }

    /// Returns the command, with the client's standard streams. Returns `None` if the client has sent none.
    pub fn receive(stream: &UnixStream) -> Result<Option<Command>> {
        let mut space = [MaybeUninit::uninit(); CONTROL_LEN];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        recvmsg(
            stream,
            &mut [IoSliceMut::new(&mut [0])],
            &mut control,
            RecvFlags::CMSG_CLOEXEC,
        )?;
        let Some(RecvAncillaryMessage::ScmRights(mut files)) = control.drain().next() else {
            return Ok(None);
        };
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line)?;
        let request: Self = serde_json::from_str(&line)?;
        let mut file = || files.next().context("the request lacks a standard stream");
        // The shell reports a missing program or directory to the client.
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", r#"umask 022 && cd "$1" && shift && exec "$@""#, "xtask"])
            .arg(request.directory)
            .arg(request.program)
            .args(request.arguments)
            .env_clear()
            .envs(request.variables)
            .stdin(file()?)
            .stdout(file()?)
            .stderr(file()?);
        Ok(Some(command))
    }
}
