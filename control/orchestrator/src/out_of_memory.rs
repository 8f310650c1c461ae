//! Words the error of a task that has reached its memory limit, and the advice for it.

use skep_model::TaskSpec;
use skep_model::api::advice::Advice;

/// The exit code of a process that got SIGKILL.
const KILLED: i64 = 137;
/// The error says "probably", because a `kill -9` on the host looks the same. The Engine's flag
/// `OOMKilled` cannot tell them apart: it may be set only after the exit was reported, or never.
const OUT_OF_MEMORY: &str = "killed, probably at its memory limit";

/// Explains an exit that the Engine has not caused. Returns `None` unless the memory limit may be the cause.
pub fn cause(spec: &TaskSpec, exit_code: i64) -> Option<String> {
    let limit = spec.resources.as_ref()?.limits.as_ref()?.memory;
    (exit_code == KILLED && limit > 0).then(|| format!("{OUT_OF_MEMORY} of {} MiB", limit >> 20))
}

pub fn memory_advice(service: &str) -> Advice {
    Advice::new(
        format!(
            "raise the limit with docker service update --limit-memory SIZE {service}; see what its tasks use"
        ),
        "skep stats",
    )
}
