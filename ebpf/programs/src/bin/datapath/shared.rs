//! Gives access to map values that several CPUs read and write at the same time.

use core::borrow::Borrow;
use core::cell::UnsafeCell;

use aya_ebpf::maps::{Array, HashMap, LruHashMap, PerCpuArray};

/// A map value, or a field of one. Each access is volatile, like `READ_ONCE` and `WRITE_ONCE` in the kernel.
/// No lock is held, so concurrent updates may lose one another.
#[repr(transparent)]
pub struct Shared<T>(UnsafeCell<T>);

impl<T: Copy + PartialEq> Shared<T> {
    /// # Safety
    /// `pointer` must point into a map value.
    #[inline(always)]
    pub unsafe fn from_pointer(pointer: *mut T) -> &'static Self {
        // SAFETY: a value stays accessible until the program ends, even if its entry is removed meanwhile.
        unsafe { &*pointer.cast() }
    }

    #[inline(always)]
    pub fn pointer(&self) -> *mut T {
        self.0.get()
    }

    #[inline(always)]
    pub fn get(&self) -> T {
        // SAFETY: the memory is the kernel's. The values of all maps are plain integers, so any content is valid.
        unsafe { self.pointer().read_volatile() }
    }

    #[inline(always)]
    pub fn set(&self, value: T) {
        // SAFETY: as in `get`.
        unsafe { self.pointer().write_volatile(value) }
    }

    /// Changes a copy, and writes it back if it differs. A needless write would take the cache line from the
    /// other CPUs.
    #[inline(always)]
    pub fn update<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let before = self.get();
        let mut after = before;
        let result = change(&mut after);
        if after != before {
            self.set(after);
        }
        result
    }

    /// Writes `value` if it differs.
    #[inline(always)]
    pub fn ensure(&self, value: T) {
        self.update(|old| *old = value);
    }
}

impl<T, const N: usize> Shared<[T; N]> {
    #[inline(always)]
    pub fn elements(&self) -> &[Shared<T>; N] {
        // SAFETY: `Shared<T>` has the layout of `T`.
        unsafe { &*self.0.get().cast() }
    }
}

/// `field!(value.name)` borrows a field of a [`Shared`] struct.
macro_rules! field {
    ($value:ident.$name:ident) => {
        // SAFETY: the field is part of the same map value.
        unsafe { $crate::shared::Shared::from_pointer(&raw mut (*$value.pointer()).$name) }
    };
}
pub(crate) use field;

/// Looks up an entry that the programs change.
pub trait SharedMap<K, V> {
    fn shared(&self, key: impl Borrow<K>) -> Option<&'static Shared<V>>;
}

macro_rules! shared_map {
    ($kind:ident<$($parameter:ident),+>, $key:ty, $($copy:tt)?) => {
        impl<$($parameter),+> SharedMap<$key, V> for $kind<$($parameter),+> where V: Copy + PartialEq {
            #[inline(always)]
            fn shared(&self, key: impl Borrow<$key>) -> Option<&'static Shared<V>> {
                // SAFETY: the lookup returns a map value.
                Some(unsafe { Shared::from_pointer(self.get_ptr_mut($($copy)? key.borrow())?) })
            }
        }
    };
}
shared_map!(Array<V>, u32, *);
shared_map!(PerCpuArray<V>, u32, *);
shared_map!(HashMap<K, V>, K,);
shared_map!(LruHashMap<K, V>, K,);
