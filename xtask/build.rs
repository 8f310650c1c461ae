//! Ends the build on other systems than Linux with one sentence, instead of errors about system calls.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "linux") {
        println!("cargo::error=Skep runs only on Linux, so run this command in a Linux virtual machine.");
    }
}
