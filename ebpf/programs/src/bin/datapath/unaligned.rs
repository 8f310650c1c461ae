//! Reads the words of a packet with one instruction each.
//!
//! LLVM reads an unaligned word byte by byte, which takes ten instructions. The verifier allows unaligned
//! access to packets on x86-64 and arm64 (`CONFIG_HAVE_EFFICIENT_UNALIGNED_ACCESS`). LLVM's feature
//! `allows-misaligned-mem-access` is no alternative: it also applies to the stack, where the verifier
//! forbids such access.

use core::arch::asm;

/// Reads four bytes in native order.
///
/// # Safety
/// The bytes must be readable. On the stack, they must be aligned.
#[inline(always)]
pub unsafe fn read_u32(at: *const u8) -> u32 {
    let value;
    // SAFETY: the instruction only reads these bytes.
    unsafe {
        asm!("{} = *(u32 *)({} + 0)", lateout(wreg) value, in(reg) at, options(pure, readonly, nostack))
    };
    value
}

/// Reads `N` bytes.
///
/// # Safety
/// The bytes must be readable. On the stack, `from` must be aligned to four bytes.
#[inline(always)]
pub unsafe fn read<const N: usize>(from: *const u8) -> [u8; N] {
    let mut bytes = [0; N];
    // SAFETY, for both reads: they stay within the `N` bytes.
    for at in (0..N / 4).map(|word| word * 4) {
        bytes[at..at + 4].copy_from_slice(&unsafe { read_u32(from.add(at)) }.to_ne_bytes());
    }
    for at in N / 4 * 4..N {
        bytes[at] = unsafe { *from.add(at) };
    }
    bytes
}
