//! Decides which packets the programs report while `skep flows` runs. At low rates, all packets are reported.
//! At higher rates, only a sample is reported, and each reported packet represents many. Rare packets, such
//! as drops and the first packets of connections, have a separate budget.

/// The size of a *burst*: this many packets at the start of each sampling window are all reported.
const BURST: u32 = 64;
/// After the initial burst, one in this many packets is reported. The number is odd so that both directions
/// are sampled when requests and responses alternate.
const SAMPLE_RATE: u32 = 251;

/// The sampling state of one CPU.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Sampler {
    common: Count,
    rare: Count,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
struct Count {
    window: u32,
    /// The number of packets reported at the start of this sampling window. It is at most `BURST`.
    reported: u32,
    /// The number of packets skipped since the last sample.
    skipped: u32,
}

impl Sampler {
    /// Returns how many packets the current packet represents, or 0 to skip it. User space advances `window`
    /// each time it reads the samples, and the first `BURST` packets of each window are all reported. The
    /// programs therefore need no clock, and the sample buffer always has space for those packets.
    #[inline(always)]
    pub fn weight(&mut self, window: u32, is_rare: bool) -> u32 {
        let count = if is_rare { &mut self.rare } else { &mut self.common };
        if count.window != window {
            count.window = window;
            count.reported = 0;
        }
        if count.reported < BURST {
            count.reported += 1;
            return 1;
        }
        count.skipped += 1;
        if count.skipped < SAMPLE_RATE {
            return 0;
        }
        count.skipped = 0;
        SAMPLE_RATE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_rate_samples_every_packet() {
        let mut sampler = Sampler::default();
        let mut weights = (0..1000).map(|at| sampler.weight(at / 50, false));
        assert!(weights.all(|weight| weight == 1));
    }

    #[test]
    fn high_rate_samples_represent_all_packets() {
        let mut sampler = Sampler::default();
        let mut reported = 0;
        let mut sum = 0;
        for at in 0..1_000_000 {
            let weight = sampler.weight(at / 100_000, false);
            reported += u32::from(weight > 0);
            sum += weight;
        }
        assert!(reported < 5000, "{reported}");
        assert!((1_000_000 - SAMPLE_RATE..=1_000_000).contains(&sum), "{sum}");
    }

    #[test]
    fn dropped_packets_are_not_lost_among_others() {
        let mut sampler = Sampler::default();
        for _ in 0..100_000 {
            sampler.weight(0, false);
        }
        assert_eq!(sampler.weight(0, true), 1);
    }
}
