//! Decides which packets the programs report while `skep flows` runs. At low rates, all packets are reported. At higher rates, only a
//! sample is reported, and each reported packet stands for many. Dropped packets have a separate budget.

/// So many packets are told of in each piece of time,
const FIRST: u32 = 64;
/// and of those that follow, one in so many. No power of two, because requests and answers take turns.
const STEP: u32 = 251;

/// The packets of one processor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Pace {
    forwarded: Count,
    dropped: Count,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
struct Count {
    piece: u32,
    /// Told of in this piece.
    told: u32,
    /// Not told of since the last one that stood for many.
    passed: u32,
}

impl Pace {
    /// For how many packets this one stands; 0: it is not told of. `piece`: the number of a piece of time. Who reads what is told
    /// begins the next one, so no clock is asked for each packet, and there is room for the first ones of each piece.
    #[inline(always)]
    pub fn weight(&mut self, piece: u32, is_dropped: bool) -> u32 {
        let count = if is_dropped {
            &mut self.dropped
        } else {
            &mut self.forwarded
        };
        if count.piece != piece {
            count.piece = piece;
            count.told = 0;
        }
        if count.told < FIRST {
            count.told += 1;
            return 1;
        }
        count.passed += 1;
        if count.passed < STEP {
            return 0;
        }
        count.passed = 0;
        STEP
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_packets_are_all_told_of() {
        let mut pace = Pace::default();
        let mut weights = (0..1000).map(|at| pace.weight(at / 50, false));
        assert!(weights.all(|weight| weight == 1));
    }

    #[test]
    fn of_many_packets_some_stand_for_all() {
        let mut pace = Pace::default();
        let (mut told, mut sum) = (0, 0);
        for at in 0..1_000_000 {
            let weight = pace.weight(at / 100_000, false);
            told += u32::from(weight > 0);
            sum += weight;
        }
        assert!(told < 5000, "{told}");
        assert!((1_000_000 - STEP..=1_000_000).contains(&sum), "{sum}");
    }

    #[test]
    fn dropped_packets_are_not_lost_among_others() {
        let mut pace = Pace::default();
        for _ in 0..100_000 {
            pace.weight(0, false);
        }
        assert_eq!(pace.weight(0, true), 1);
    }
}
