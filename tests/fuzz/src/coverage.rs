//! Detects whether an input has reached new code. `instrument.sh` makes the compiler add a counter to each
//! edge of the control flow (LLVM's SanitizerCoverage, "inline 8bit-counters"). An ordinary build has no
//! counters, and no input counts as new.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

static COUNTERS: OnceLock<&'static [AtomicU8]> = OnceLock::new();

/// Each instrumented module calls this before `main`. All pass the same section, which holds the counters of
/// the whole program.
///
/// # Safety
/// `start..end` must be writable bytes that exist as long as the program runs.
#[unsafe(no_mangle)]
unsafe extern "C" fn __sanitizer_cov_8bit_counters_init(start: *const AtomicU8, end: *const AtomicU8) {
    // SAFETY: the caller's promise. `AtomicU8` has the layout of `u8`.
    COUNTERS.get_or_init(|| unsafe { std::slice::from_raw_parts(start, end.addr() - start.addr()) });
}

fn counters() -> &'static [AtomicU8] {
    COUNTERS.get().copied().unwrap_or_default()
}

/// Whether the program has counters.
///
/// # Panics
/// If it has none although `instrument.sh` was used. The search would otherwise pass without guidance.
pub fn is_instrumented() -> bool {
    let has_counters = !counters().is_empty();
    let wrapper = std::env::var("RUSTC_WORKSPACE_WRAPPER");
    assert!(
        has_counters || !wrapper.is_ok_and(|path| path.ends_with("instrument.sh")),
        "this program has no coverage counters: instrument.sh must name the fuzzed crate"
    );
    has_counters
}

/// For each edge, one bit for each order of magnitude (1, 2 to 3, 4 to 7, ...) that its counter has had after
/// an input.
pub struct Coverage(Vec<u8>);

impl Coverage {
    /// Forgets what the program has run so far.
    pub fn new() -> Coverage {
        counters().iter().for_each(|counter| counter.store(0, Relaxed));
        Coverage(vec![0; counters().len()])
    }

    /// Clears the counters. Returns whether they showed anything new.
    pub fn take(&mut self) -> bool {
        let mut is_new = false;
        for (counter, seen) in counters().iter().zip(&mut self.0) {
            if let Some(magnitude) = counter.load(Relaxed).checked_ilog2() {
                is_new |= *seen & (1 << magnitude) == 0;
                *seen |= 1 << magnitude;
                counter.store(0, Relaxed);
            }
        }
        is_new
    }

    /// The number of edges that have been reached.
    pub fn edges(&self) -> usize {
        self.0.iter().filter(|seen| **seen != 0).count()
    }
}
