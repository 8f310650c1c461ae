//! Runs one packet through a loaded program without sending it anywhere, and reads what the program decided
//! (BPF_PROG_TEST_RUN). Tests, measurements and the start of flow sampling use this.

use std::time::Duration;

use aya::Ebpf;
use aya::programs::{ProgramError, SchedClassifier, TestRun, TestRunOptions};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use skep_common::chain;
use skep_ebpf_common::{CbSlot, DropReason, Outcome, Redirect};

use crate::io::program_loader::{self, ObjectError, Program};

/// The offsets of the fields `ifindex` and `cb` in `struct __sk_buff` (linux/bpf.h).
const IFINDEX: usize = 40;
const CB: usize = 48;
const GSO_SIZE: usize = 176;
const CONTEXT_SIZE: usize = 192;
/// How much a packet may grow, in bytes. An ICMP error adds its own headers to the quoted packet.
const MAX_GROWTH: usize = 512;

#[derive(Debug, thiserror::Error)]
pub enum TestRunError {
    #[error(transparent)]
    Object(#[from] ObjectError),
    #[error("run {program} on a test packet: {}", chain(source))]
    Run {
        program: &'static str,
        source: ProgramError,
    },
    #[error("{program} left verdict {verdict} with reason {reason}, which mean nothing")]
    Verdict {
        program: &'static str,
        verdict: u32,
        reason: u32,
    },
}

/// A test packet, and how many times the program runs on it.
#[derive(Debug, Clone)]
pub struct TestPacket<'a> {
    pub bytes: &'a [u8],
    /// The interface on which the packet arrives.
    pub ifindex: u32,
    /// The payload bytes per GSO segment, or 0 for a single packet.
    pub segment_size: u32,
    pub repeat: u32,
}

/// What a program decided, from `skb->cb`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Pass,
    /// The packet was redirected. For tunnels, `vni` and `remote` are the VNI and the outer address.
    Redirect {
        how: Redirect,
        ifindex: u32,
        vni: u32,
        remote: u32,
    },
    Drop(DropReason),
}

/// The result of a test run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TestOutcome {
    pub verdict: Verdict,
    /// What the program returned to tc.
    pub action: i32,
    pub bytes: Vec<u8>,
    /// Mean time of one run.
    pub duration: Duration,
}

pub fn run(
    object: &mut Ebpf,
    program: Program,
    packet: &TestPacket<'_>,
) -> Result<TestOutcome, TestRunError> {
    let name = program.name();
    let mut context_in = [0_u8; CONTEXT_SIZE];
    context_in[IFINDEX..IFINDEX + 4].copy_from_slice(&packet.ifindex.to_ne_bytes());
    context_in[GSO_SIZE..GSO_SIZE + 4].copy_from_slice(&packet.segment_size.to_ne_bytes());
    let mut context_out = [0_u8; CONTEXT_SIZE];
    let mut bytes = vec![0_u8; packet.bytes.len() + MAX_GROWTH];
    let options = TestRunOptions {
        data_in: Some(packet.bytes),
        data_out: Some(&mut bytes),
        ctx_in: Some(&context_in),
        ctx_out: Some(&mut context_out),
        repeat: packet.repeat,
        ..TestRunOptions::default()
    };
    let result = program_loader::get(object, program)?
        .test_run(options)
        .map_err(|source| TestRunError::Run {
            program: name,
            source,
        })?;
    bytes.truncate(result.data_size_out as usize);
    let cb = |slot: CbSlot| u32::from_ne_bytes(context_out[CB..].as_chunks::<4>().0[slot.index()]);
    let invalid_verdict = || TestRunError::Verdict {
        program: name,
        verdict: cb(CbSlot::OUTCOME),
        reason: cb(CbSlot::DROP_REASON),
    };
    let verdict = match Outcome::from_number(cb(CbSlot::OUTCOME)).ok_or_else(invalid_verdict)? {
        Outcome::Passed => Verdict::Pass,
        Outcome::Redirected => Verdict::Redirect {
            how: Redirect::from_number(cb(CbSlot::REDIRECT)).ok_or_else(invalid_verdict)?,
            ifindex: cb(CbSlot::IFINDEX),
            vni: cb(CbSlot::VNI),
            remote: cb(CbSlot::REMOTE),
        },
        Outcome::Dropped => {
            Verdict::Drop(DropReason::from_number(cb(CbSlot::DROP_REASON)).ok_or_else(invalid_verdict)?)
        }
    };
    Ok(TestOutcome {
        verdict,
        action: result.return_value as i32,
        bytes,
        duration: result.duration,
    })
}

/// Runs `program` on an empty frame, once on each CPU that the calling thread may use.
pub fn run_on_each_cpu(program: &SchedClassifier) -> Result<(), ProgramError> {
    let run_all = || {
        let this_thread = Pid::from_raw(0);
        let allowed = sched_getaffinity(this_thread).map_err(std::io::Error::from)?;
        for cpu in (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu) == Ok(true)) {
            let mut only = CpuSet::new();
            let moved = only.set(cpu).and_then(|()| sched_setaffinity(this_thread, &only));
            moved.map_err(std::io::Error::from)?;
            program.test_run(TestRunOptions {
                data_in: Some(&[0; 64]),
                ..TestRunOptions::default()
            })?;
        }
        Ok(())
    };
    // The caller's thread must keep its affinity.
    let joined = std::thread::scope(|scope| scope.spawn(run_all).join());
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
