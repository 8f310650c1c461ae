//! Compiles the agent's dependencies early, while other steps install packages and build the eBPF programs. Those two steps use at
//! most one core, so compiling early saves a minute or two on a new machine.

use crate::step;

/// Goes on in the background, and ends with this program. Later builds wait for it by cargo's lock, and find what it compiled.
pub fn begin() {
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
        if step::compile("compile dependencies", &mut step::bound(&cargo)).is_err() {
            step::say(
                "    compile dependencies: not all could be compiled yet; a later step does it, or says what is wrong",
            );
        }
    });
}
