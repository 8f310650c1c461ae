//! `skep-testbox`, the helper program inside test nodes and test images. It is linked statically, so that it
//! runs in an otherwise empty image. Each command has its own file. See `arguments.rs` for all options.

mod arguments;
mod arp;
mod availability;
mod cable;
mod connect;
mod discover;
mod fetch;
mod init;
mod json;
mod load;
mod registry;
mod resolve;
mod serve;
mod session;
mod sniffer;
mod udp_server;
mod websocket;

use std::process::ExitCode;

use arguments::{Arguments, USAGE};

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some((command, rest)) = arguments.split_first() else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    let rest = Arguments(rest);
    let result = match command.as_str() {
        "serve" => serve::serve(
            rest.value("--address").unwrap_or("0.0.0.0"),
            rest.number("--port", 80),
        ),
        "get" => fetch::get(&rest),
        "stream" => fetch::stream(&rest),
        "udp" => fetch::udp(&rest),
        "discover" => discover::discover(&rest),
        "session" => session::session(&rest),
        "websocket" => websocket::websocket(&rest),
        "connect" => connect::connect(&rest),
        "load" => load::load(&rest),
        "pair" => load::load_pair(&rest),
        "target" => load::target::serve(&rest),
        "awake" => load::cpu::awake(&rest),
        "answers" => availability::answers(&rest),
        "arp" => arp::arp(&rest),
        "overhear" => sniffer::overhear(&rest),
        "resolve" => resolve::resolve(&rest),
        "names" => resolve::serve(&rest),
        "registry" => registry::serve(&rest),
        "init" => init::init(&rest),
        "cable" => cable::cable(&rest),
        _ => Err(USAGE.to_string()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("{message}");
            ExitCode::FAILURE
        }
    }
}
