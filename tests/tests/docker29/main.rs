//! Runs the main paths on a manager and a worker that behave like Docker 29 (see [`Engine::Docker29`]), and
//! checks what changed in that version. Each test can run alone.

mod api;
mod firewall;
mod fixture;
#[path = "../swarm/task_netfilter.rs"]
mod task_netfilter;
mod traffic;

use std::process::ExitCode;
use std::time::Duration;

use skep_tests::{Engine, suite};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    if !Engine::Docker29.cli().exists() {
        let reason = "the docker CLI 29 is missing: install micromamba, and run `cargo xtask setup`";
        return match suite::skip("docker29", reason) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("{error:#}");
                ExitCode::FAILURE
            }
        };
    }
    suite::run(
        fixture::build,
        &[traffic::TESTS, api::TESTS, firewall::TESTS].concat(),
    )
}
