//! Declares global eBPF functions, which make the programs load faster.
//!
//! The kernel's verifier walks through an ordinary function once for each path that leads to a call. The
//! verifier checks a global function only once, and assumes nothing about its result. A function should be
//! global if it has many branches and many paths lead to it. `programs_stay_small` in the tests limits the
//! verifier's work.
//!
//! bpf-linker marks a function as global if its symbol is exported. Such a function must return a number and
//! cannot be generic. It takes numbers and the program's context. A global function looks up the [`Scratch`]
//! itself, because Linux 6.1 refuses a pointer argument as the key of a map.

use crate::scratch::Scratch;

/// `global!(fn name(skb, scratch, a: A, b: B) -> R = body)` declares `name`, which calls `body` inside a
/// global function for each family.
///
/// `body` must be `#[inline(always)]`. `skb` may be left out. The further arguments and the result must be
/// [`skep_ebpf_programs::scalar::Scalar`].
macro_rules! global {
    ($(#[$about:meta])* $visibility:vis fn $name:ident(skb, scratch $(, $argument:ident: $type:ty)*)
     -> $result:ty = $body:ident) => {
        global!(@both $(#[$about])* $visibility $name [skb] [$($argument: $type),*] $result = $body);
    };
    ($(#[$about:meta])* $visibility:vis fn $name:ident(scratch $(, $argument:ident: $type:ty)*)
     -> $result:ty = $body:ident) => {
        global!(@both $(#[$about])* $visibility $name [] [$($argument: $type),*] $result = $body);
    };
    (@both $(#[$about:meta])* $visibility:vis $name:ident [$($skb:ident)?] [$($argument:ident: $type:ty),*]
     $result:ty = $body:ident) => {
        $(#[$about])*
        #[inline(always)]
        $visibility fn $name<A: $crate::family::Family>(
            $($skb: &mut $crate::skb::Skb,)?
            scratch: &mut $crate::scratch::Scratch<A>,
            $($argument: $type,)*
        ) -> $result {
            use skep_ebpf_programs::scalar::Scalar;

            $crate::global_functions::expose(scratch);
            Scalar::from_bits(if A::IS_IPV6 {
                global!(@call skep_ebpf_common::Address, "v6" $name [$($skb)?] [$($argument)*] $body)
            } else {
                global!(@call u32, "v4" $name [$($skb)?] [$($argument)*] $body)
            })
        }
    };
    (@call $family:ty, $suffix:literal $name:ident [$($skb:ident)?] [$($argument:ident)*] $body:ident) => {{
        #[unsafe(export_name = concat!(module_path!(), "::", stringify!($name), "_", $suffix))]
        #[inline(never)]
        extern "C" fn $name($($skb: *mut aya_ebpf::bindings::__sk_buff,)? $($argument: u32,)*) -> u32 {
            use skep_ebpf_common::DropReason;

            // SAFETY: the only caller has lent its own reference to this call, through `expose`.
            match unsafe { <$family as $crate::family::Family>::scratch() } {
                Some(scratch) => {
                    $body($(&mut $crate::skb::Skb::new($skb),)? scratch, $(Scalar::from_bits($argument),)*)
                        .into_bits()
                }
                None => skep_ebpf_programs::verdict::Verdict::drop(DropReason::MissingConfig).into_bits(),
            }
        }
        $name($($skb.raw(),)? $($argument.into_bits(),)*)
    }};
}
pub(crate) use global;

/// Tells the compiler that later calls may read and write `scratch`, even if they do not take it as an
/// argument. A global function does so, because it looks up its own pointer to `scratch`.
#[inline(always)]
pub fn expose<A>(scratch: &mut Scratch<A>) {
    // SAFETY: the instruction changes nothing. An empty `asm!` block would produce line information that the
    // kernel rejects.
    unsafe { core::arch::asm!("{0} = {0}", in(reg) core::ptr::from_mut(scratch), options(nostack)) };
}
