//! Holds the newest version of a value, and the event that describes the last change. Each reader catches up
//! at its own pace.

use std::sync::Arc;

use bytes::Bytes;

/// The latest version of a value, and the event that describes the change from the previous version. Most
/// readers need exactly that event, so it is encoded once and shared.
pub struct Latest<T> {
    pub current: Arc<T>,
    previous: Option<(Arc<T>, Bytes)>,
}

impl<T: Default> Default for Latest<T> {
    fn default() -> Self {
        Latest::new(T::default())
    }
}

impl<T> Clone for Latest<T> {
    fn clone(&self) -> Self {
        Latest {
            current: Arc::clone(&self.current),
            previous: self.previous.clone(),
        }
    }
}

impl<T> Latest<T> {
    pub fn new(value: T) -> Self {
        Latest {
            current: Arc::new(value),
            previous: None,
        }
    }

    /// Returns the next version, which holds `new`. The function `event` encodes the change. Returns `None`
    /// if `event` finds no change.
    pub fn next(&self, new: T, event: impl Fn(&T, &T) -> Option<Bytes>) -> Option<Self> {
        let event = event(&self.current, &new)?;
        Some(Latest {
            current: Arc::new(new),
            previous: Some((Arc::clone(&self.current), event)),
        })
    }

    /// Returns the event that updates a reader from the value `seen` to the current value, or `None` if there
    /// is nothing to send. If the reader has missed several versions, the function `event` encodes the
    /// difference. A new reader must pass the initial value of this `Latest` as `seen`.
    pub fn event_since(&self, seen: &Arc<T>, event: impl Fn(&T, &T) -> Option<Bytes>) -> Option<Bytes> {
        let (before, step) = self.previous.as_ref()?;
        if Arc::ptr_eq(seen, &self.current) {
            return None;
        }
        match Arc::ptr_eq(seen, before) {
            true => Some(step.clone()),
            false => event(seen, &self.current),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lagging_readers_catch_up() {
        let event = |old: &u32, new: &u32| (old != new).then(|| Bytes::from(format!("{old} to {new}")));
        let first = Latest::new(1);
        assert!(first.next(1, event).is_none());
        let second = first.next(2, event).unwrap();
        let third = second.next(3, event).unwrap();
        assert_eq!(third.event_since(&third.current, event), None);
        assert_eq!(third.event_since(&second.current, event).unwrap(), "2 to 3");
        assert_eq!(third.event_since(&first.current, event).unwrap(), "1 to 3");
        // The update is serialized once for all readers that saw the second version.
        assert_eq!(third.event_since(&second.current, |_, _| None).unwrap(), "2 to 3");
    }
}
