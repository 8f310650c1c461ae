//! Formats an error for users: with its causes, on one line, and without the wrapper messages of libraries.

use std::error::Error;

pub fn chain(error: &(dyn Error + 'static)) -> String {
    skep_common::chain_without(error, |cause| {
        cause.is::<instant_acme::Error>()
            || cause.is::<Box<instant_acme::Error>>()
            || skep_common::http::is_wrapper(cause)
    })
}
