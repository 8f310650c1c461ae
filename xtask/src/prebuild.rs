//! Compiles the agent's dependencies early, while other steps install packages and build the eBPF programs.
//! Those two steps use at most one core, so compiling early saves a minute or two on a new machine.

use crate::step;

/// Starts the build in the background. It is killed when this program exits. Later builds wait on cargo's
/// lock, and reuse its results.
pub fn start() {
    std::thread::spawn(|| {
        let mut cargo = step::cargo(&[
            "build",
            "--locked",
            "--workspace",
            "--bin",
            "skep",
            "--keep-going",
        ]);
        // An agent without its eBPF programs would have to be compiled twice.
        cargo.env("SKEP_REQUIRE_EBPF", "1");
        if step::compile("compile dependencies", &mut step::with_pdeathsig(&cargo)).is_err() {
            step::print_line(
                "    compile dependencies: not all could be compiled yet; a later step does it, or says what is wrong",
            );
        }
    });
}
