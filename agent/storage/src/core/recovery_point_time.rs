//! Chooses the time of a recovery point when the source's clock has gone backwards.

/// Returns the time to record for a commit. `source` is the commit's time by the source's clock, `previous`
/// is the time of the previous commit, and `standby` is the standby's current time. All are in nanoseconds
/// since 1970.
///
/// The result is earlier than `previous` only if both clocks are earlier than `previous`. The caller must
/// then correct the times in the history.
pub fn commit_time(source: i64, previous: i64, standby: i64) -> i64 {
    // If only the source's clock is behind, use the standby's. Otherwise a restore to an earlier time would
    // return this newer data.
    let source_is_behind = source < previous && previous <= standby;
    if source_is_behind { standby } else { source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_standby_clock_only_if_source_clock_goes_backwards() {
        assert_eq!(commit_time(20, 10, 5), 20);
        assert_eq!(commit_time(20, 10, 30), 20);
        assert_eq!(commit_time(5, 10, 30), 30);
        assert_eq!(commit_time(20, 1000, 30), 20);
    }
}
