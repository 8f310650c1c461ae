//! Counts the memory that the fuzzed thread allocates, and stops the thread before it exhausts the machine's
//! memory. Other tests run in the same process, so a process-wide count would be wrong.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicIsize};
use std::time::Duration;

/// A thread that wants to hold more bytes than this sleeps for ever. An allocator must not panic.
pub const CEILING: isize = 512 << 20;

/// The allocations of one thread since the last [`Gauge::restart`].
#[derive(Default)]
pub struct Gauge {
    held: AtomicIsize,
    peak: AtomicIsize,
    is_stopped: AtomicBool,
}

thread_local! {
    static GAUGE: Cell<Option<&'static Gauge>> = const { Cell::new(None) };
}

impl Gauge {
    /// Counts the allocations of the calling thread from now on.
    pub fn attach(&'static self) {
        GAUGE.set(Some(self));
    }

    /// Returns the most bytes that were held at one time, and begins again at zero.
    pub fn restart(&self) -> usize {
        self.held.store(0, Relaxed);
        self.peak.swap(0, Relaxed).unsigned_abs()
    }

    /// Whether the thread has reached the [`CEILING`].
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Relaxed)
    }
}

fn count(bytes: isize) {
    let Some(gauge) = GAUGE.get() else { return };
    let held = gauge.held.load(Relaxed).saturating_add(bytes);
    gauge.held.store(held, Relaxed);
    gauge.peak.fetch_max(held, Relaxed);
    if held > CEILING {
        gauge.is_stopped.store(true, Relaxed);
        loop {
            std::thread::sleep(Duration::from_secs(3600));
        }
    }
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: each method passes its arguments to the system's allocator unchanged. `count` neither allocates nor
// unwinds.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size.cast_signed() - layout.size().cast_signed());
        unsafe { System.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed());
        unsafe { System.dealloc(pointer, layout) }
    }
}
