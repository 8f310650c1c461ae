//! The error of the functions that parse or validate what users write, such as labels and options.

/// Why a value is invalid. Callers show the message, usually after the name of the label or option.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidValue(pub String);

/// Formats an [`InvalidValue`].
#[macro_export]
macro_rules! invalid {
    ($($argument:tt)*) => { $crate::InvalidValue(format!($($argument)*)) };
}
