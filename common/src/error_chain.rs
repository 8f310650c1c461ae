//! Writes an error with its causes on one line. Errors are logged this way:
//! `warn!(error = %chain(&error), "what failed")`.

use std::error::Error;
use std::iter::successors;

/// Formats the error and its causes, separated by colons. A cause that the text already contains is not
/// repeated.
pub fn chain(error: &(dyn Error + 'static)) -> String {
    chain_without(error, |_| false)
}

/// Like [`chain`], but leaves out each cause for which `is_wrapper` is true, unless that cause is the last
/// one.
pub fn chain_without(
    error: &(dyn Error + 'static),
    is_wrapper: fn(&(dyn Error + 'static)) -> bool,
) -> String {
    let mut text = message(error);
    let causes = successors(error.source(), |&cause| cause.source());
    for cause in causes.filter(|&cause| cause.source().is_none() || !is_wrapper(cause)) {
        let cause_text = message(cause);
        text = text.replace(&cause.to_string(), &cause_text);
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
    }
    text
}

/// Returns the error's message. System errors get Docker's wording, such as `address already in use`, because
/// scripts search for it.
fn message(error: &(dyn Error + 'static)) -> String {
    let text = error.to_string();
    let code = error
        .downcast_ref::<std::io::Error>()
        .and_then(std::io::Error::raw_os_error);
    let plain = code.and_then(|code| text.strip_suffix(&format!(" (os error {code})")));
    let Some(plain) = plain else { return text };
    let mut letters = plain.chars();
    let first = letters.next().into_iter().flat_map(char::to_lowercase);
    first.chain(letters).collect()
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    enum Failure {
        #[error("listen")]
        Bare(#[source] io::Error),
        #[error("listen: {0}")]
        WithCause(#[source] io::Error),
        #[error("start")]
        Outer(#[source] Box<Failure>),
    }

    #[test]
    fn chain_lists_each_cause_once_in_docker_style() {
        let taken = || io::Error::from_raw_os_error(98);
        assert_eq!(chain(&taken()), "address already in use");
        assert_eq!(chain(&io::Error::other("No such thing")), "No such thing");
        for inner in [Failure::Bare(taken()), Failure::WithCause(taken())] {
            let error = Failure::Outer(Box::new(inner));
            assert_eq!(chain(&error), "start: listen: address already in use");
            assert_eq!(chain_without(&error, |_| true), "start: address already in use");
        }
    }
}
