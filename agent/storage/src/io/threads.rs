//! Runs blocking work on several threads.

use std::num::NonZero;
use std::thread;

/// The number of threads that work on the files of one directory.
pub fn max() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get).min(8)
}

/// Runs `work` on up to `count` threads, including the current one, and waits for all of them.
pub fn run(count: usize, work: impl Fn() + Sync) {
    thread::scope(|scope| {
        for _ in 1..count {
            // If no more threads can be spawned, the running threads do all the work.
            let builder = thread::Builder::new().name("volume-read".into());
            if builder.spawn_scoped(scope, &work).is_err() {
                break;
            }
        }
        work();
    });
}
