//! Loops whose body the verifier checks only once, however often it runs.

use core::ffi::c_void;
use core::ops::ControlFlow;

use aya_ebpf::helpers::bpf_loop;

/// Calls `body` with the numbers below `count`, until it breaks. `count` must not exceed 2^23
/// (bpf-helpers(7), `bpf_loop`).
///
/// `body` should be a `move` closure that keeps its results in an eBPF map, not on the stack. The verifier
/// re-verifies the body until the stack stops changing.
#[inline(always)]
pub fn repeat<F: FnMut(u32) -> ControlFlow<()>>(count: u32, mut body: F) {
    extern "C" fn call<F: FnMut(u32) -> ControlFlow<()>>(index: u64, body: &mut F) -> i64 {
        i64::from(body(index as u32).is_break())
    }
    // SAFETY: `call` has the signature that the helper expects, and `body` outlives the loop.
    unsafe { bpf_loop(count, call::<F> as *mut c_void, (&raw mut body).cast(), 0) };
}
