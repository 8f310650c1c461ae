//! Converts values to and from plain numbers, for the calls of global eBPF functions. The verifier accepts
//! only numbers as their arguments and results. See `bin/datapath/global_functions.rs`.

/// A value that fits in 32 bits.
pub trait Scalar {
    fn into_bits(self) -> u32;
    fn from_bits(bits: u32) -> Self;
}

impl Scalar for u32 {
    #[inline(always)]
    fn into_bits(self) -> u32 {
        self
    }

    #[inline(always)]
    fn from_bits(bits: u32) -> Self {
        bits
    }
}

impl Scalar for bool {
    #[inline(always)]
    fn into_bits(self) -> u32 {
        u32::from(self)
    }

    #[inline(always)]
    fn from_bits(bits: u32) -> Self {
        bits != 0
    }
}

/// Implements [`Scalar`] for a struct that wraps one `u32`.
macro_rules! scalar {
    ($type:ty) => {
        impl $crate::scalar::Scalar for $type {
            #[inline(always)]
            fn into_bits(self) -> u32 {
                self.0
            }

            #[inline(always)]
            fn from_bits(bits: u32) -> Self {
                Self(bits)
            }
        }
    };
}
pub(crate) use scalar;
