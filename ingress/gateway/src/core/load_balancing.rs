//! Chooses the task for a request. Of two random tasks, the one with fewer open requests wins. With sticky
//! sessions, the client's cookie names the task.

use http::HeaderMap;
use http::header::COOKIE;

/// Chooses an index below `count`. Returns `None` only if `count` is 0.
///
/// `load` returns a task's open requests, or `None` for a task to avoid. If all tasks are to be avoided, any
/// task may be chosen, because trying is better than refusing.
pub fn choose(count: usize, random: u64, load: impl Fn(usize) -> Option<u32>) -> Option<usize> {
    let count = u64::try_from(count).ok().filter(|count| *count > 0)?;
    let first = (random >> 32) % count;
    // The second index differs from the first, unless there is only one task.
    let second = (first + 1 + (random & 0xffff_ffff) % (count - 1).max(1)) % count;
    let first = first as usize;
    let second = second as usize;
    match (load(first), load(second)) {
        (Some(one), Some(other)) if other < one => Some(second),
        (Some(_), _) => Some(first),
        (None, Some(_)) => Some(second),
        (None, None) => {
            let others = (0..count).map(|step| (random.wrapping_add(step) % count) as usize);
            let free = others.filter_map(|other| load(other).map(|load| (load, other)));
            Some(free.min().map_or(first, |(_, other)| other))
        }
    }
}

/// The value of a cookie, if the client sent it.
pub fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let lines = headers.get_all(COOKIE).iter();
    let mut pairs = lines
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(';'))
        .filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
}

#[cfg(test)]
mod tests;
