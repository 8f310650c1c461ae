//! Encodes the optional parts of a probe packet, and limits the length of their lists. The parts say which
//! nodes are silent and which tasks have ended. They also carry the claims and grants for floating IPs.

use std::time::Duration;

use crate::core::lease_status::Reason;
use crate::core::probe_spec::Lease;

/// The max lengths of a part's lists. The caller truncates or splits longer lists.
pub const MAX_NODES: usize = 256;
pub const MAX_HASHES: usize = 120;

/// One typed record in a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// All nodes that the sender probes and suspects.
    Suspected(Vec<u32>),
    /// One chunk of the list of hashes of the sender's ended tasks. `generation` is the list's version.
    Withdrawn {
        generation: u64,
        chunk: u16,
        chunks: u16,
        hashes: Vec<u64>,
    },
    /// Requests or renews the lease on an address.
    Claim(Claim),
    /// An observer's response to a claim.
    ClaimResponse(ClaimResponse),
    /// The holder offers the address to the node `to`. It gives up its own claims with numbers up to
    /// `number`.
    Transfer { index: u32, number: u64, to: u32 },
    /// The sender declines a transfer.
    Refuse { index: u32 },
    /// The sender releases the grants for its claims up to `number`.
    Release { index: u32, number: u64 },
    /// The sender holds the address.
    Holder { index: u32, tenure: Tenure },
    /// The managers' configuration of a lease. It is sent to a node whose configuration has an older epoch.
    Config(Lease),
    /// The sender knows no holder of the address, but another host answers its probes.
    Conflict { index: u32 },
}

/// The period during which one node holds an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tenure {
    /// The term number, which rises with each change of holder.
    pub term: u64,
    pub since_unix_ms: u64,
    pub previous: Option<u32>,
    pub reason: Reason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub index: u32,
    pub epoch: u64,
    /// The fingerprint of the sender's set of observers. An observer with a different set does not grant the
    /// claim, because majorities of two different sets might have no node in common.
    pub observers: u64,
    /// The claim's number, which rises with each of the sender's claims.
    pub number: u64,
    /// Whether the sender has an unexpired grant from the receiver.
    pub renews: bool,
    /// The sender's tenure, if it already holds the address.
    pub tenure: Option<Tenure>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClaimResponse {
    pub index: u32,
    /// The claim's number.
    pub number: u64,
    /// The epoch of the observer's configuration.
    pub epoch: u64,
    pub verdict: Verdict,
    /// The highest term that the observer knows, and the holder in that term.
    pub term: u64,
    pub holder: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Granted,
    /// The claim is denied, because node `to` has a grant that expires in `left`. If `to` is `None`, no node
    /// is known to have a grant, but the observer cannot grant the claim yet.
    Denied {
        to: Option<u32>,
        left: Duration,
    },
    /// The two nodes have different sets of observers, so one has an outdated configuration.
    OtherObservers,
}

#[derive(Default)]
pub struct Writer(pub Vec<u8>);

impl Writer {
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    pub fn u16(&mut self, number: u16) {
        self.bytes(&number.to_be_bytes());
    }

    pub fn u32(&mut self, number: u32) {
        self.bytes(&number.to_be_bytes());
    }

    pub fn u64(&mut self, number: u64) {
        self.bytes(&number.to_be_bytes());
    }

    fn node(&mut self, node: Option<u32>) {
        self.0.push(u8::from(node.is_some()));
        self.u32(node.unwrap_or(0));
    }

    fn nodes(&mut self, nodes: &[u32]) {
        let nodes = &nodes[..nodes.len().min(MAX_NODES)];
        // The length is at most `MAX_NODES`, so it fits in 16 bits.
        self.u16(nodes.len() as u16);
        nodes.iter().for_each(|node| self.u32(*node));
    }

    fn tenure(&mut self, tenure: &Tenure) {
        let (reason, node) = match tenure.reason {
            Reason::Nobody => (0, None),
            Reason::FirstHolder => (1, None),
            Reason::LeaseEnded(node) => (2, Some(node)),
            Reason::HandedOver(node) => (3, Some(node)),
            Reason::GaveUp(node) => (4, Some(node)),
            Reason::NoMajority => (5, None),
            Reason::Conflict => (6, None),
        };
        self.u64(tenure.term);
        self.u64(tenure.since_unix_ms);
        self.node(tenure.previous);
        self.0.push(reason);
        self.node(node);
    }
}

pub struct Reader<'a>(pub &'a [u8]);

impl Reader<'_> {
    pub fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, tail) = self.0.split_first_chunk::<N>()?;
        self.0 = tail;
        Some(*head)
    }

    pub fn u16(&mut self) -> Option<u16> {
        self.take().map(u16::from_be_bytes)
    }

    pub fn u32(&mut self) -> Option<u32> {
        self.take().map(u32::from_be_bytes)
    }

    pub fn u64(&mut self) -> Option<u64> {
        self.take().map(u64::from_be_bytes)
    }

    fn flag(&mut self) -> Option<bool> {
        match self.take::<1>()? {
            [0] => Some(false),
            [1] => Some(true),
            _ => None,
        }
    }

    fn node(&mut self) -> Option<Option<u32>> {
        let some = self.flag()?;
        let node = self.u32()?;
        Some(some.then_some(node))
    }

    fn nodes(&mut self) -> Option<Vec<u32>> {
        let count = usize::from(self.u16()?);
        (count <= MAX_NODES).then_some(())?;
        (0..count).map(|_| self.u32()).collect()
    }

    fn tenure(&mut self) -> Option<Tenure> {
        let term = self.u64()?;
        let since_unix_ms = self.u64()?;
        let previous = self.node()?;
        let [reason] = self.take::<1>()?;
        let reason = match (reason, self.node()?) {
            (0, None) => Reason::Nobody,
            (1, None) => Reason::FirstHolder,
            (2, Some(node)) => Reason::LeaseEnded(node),
            (3, Some(node)) => Reason::HandedOver(node),
            (4, Some(node)) => Reason::GaveUp(node),
            (5, None) => Reason::NoMajority,
            (6, None) => Reason::Conflict,
            _ => return None,
        };
        Some(Tenure {
            term,
            since_unix_ms,
            previous,
            reason,
        })
    }
}

impl Part {
    fn kind(&self) -> u8 {
        match self {
            Self::Suspected(_) => 1,
            Self::Withdrawn { .. } => 2,
            Self::Claim(_) => 3,
            Self::ClaimResponse(_) => 4,
            Self::Transfer { .. } => 5,
            Self::Refuse { .. } => 6,
            Self::Release { .. } => 7,
            Self::Holder { .. } => 8,
            Self::Config(_) => 9,
            Self::Conflict { .. } => 10,
        }
    }

    /// Encodes the part as kind, length and body.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut body = Writer::default();
        self.write(&mut body);
        let mut writer = Writer(vec![self.kind()]);
        // The limits on lists keep the length within 16 bits.
        writer.u16(body.0.len() as u16);
        writer.bytes(&body.0);
        writer.0
    }

    fn write(&self, body: &mut Writer) {
        match self {
            Self::Suspected(nodes) => body.nodes(nodes),
            Self::Withdrawn {
                generation,
                chunk,
                chunks,
                hashes,
            } => {
                let hashes = &hashes[..hashes.len().min(MAX_HASHES)];
                body.u64(*generation);
                body.u16(*chunk);
                body.u16(*chunks);
                body.u16(hashes.len() as u16);
                hashes.iter().for_each(|hash| body.u64(*hash));
            }
            Self::Claim(claim) => write_claim(claim, body),
            Self::ClaimResponse(response) => write_response(response, body),
            Self::Transfer { index, number, to } => {
                body.u32(*index);
                body.u64(*number);
                body.u32(*to);
            }
            Self::Refuse { index } | Self::Conflict { index } => body.u32(*index),
            Self::Release { index, number } => {
                body.u32(*index);
                body.u64(*number);
            }
            Self::Holder { index, tenure } => {
                body.u32(*index);
                body.tenure(tenure);
            }
            Self::Config(lease) => {
                body.u32(lease.index);
                body.u64(lease.epoch);
                body.nodes(&lease.owners);
                body.nodes(&lease.observers);
                body.nodes(&lease.stale_nodes);
                body.bytes(&[u8::from(lease.is_recovered)]);
            }
        }
    }

    /// Decodes the next part. Returns `Some(None)` for an unknown kind, and `None` if the part is malformed.
    pub fn read(reader: &mut Reader<'_>) -> Option<Option<Self>> {
        let [kind] = reader.take::<1>()?;
        let length = usize::from(reader.u16()?);
        let (body, rest) = reader.0.split_at_checked(length)?;
        reader.0 = rest;
        let mut body = Reader(body);
        let part = match kind {
            1 => Self::Suspected(body.nodes()?),
            2 => read_withdrawn(&mut body)?,
            3 => Self::Claim(read_claim(&mut body)?),
            4 => Self::ClaimResponse(read_response(&mut body)?),
            5 => Self::Transfer {
                index: body.u32()?,
                number: body.u64()?,
                to: body.u32()?,
            },
            6 => Self::Refuse { index: body.u32()? },
            7 => Self::Release {
                index: body.u32()?,
                number: body.u64()?,
            },
            8 => Self::Holder {
                index: body.u32()?,
                tenure: body.tenure()?,
            },
            9 => Self::Config(Lease {
                index: body.u32()?,
                epoch: body.u64()?,
                owners: body.nodes()?,
                observers: body.nodes()?,
                stale_nodes: body.nodes()?,
                is_recovered: body.flag()?,
            }),
            10 => Self::Conflict { index: body.u32()? },
            _ => return Some(None),
        };
        body.0.is_empty().then_some(Some(part))
    }
}

fn read_withdrawn(body: &mut Reader<'_>) -> Option<Part> {
    let generation = body.u64()?;
    let chunk = body.u16()?;
    let chunks = body.u16()?;
    let count = usize::from(body.u16()?);
    (count <= MAX_HASHES).then_some(())?;
    let hashes = (0..count).map(|_| body.u64()).collect::<Option<_>>()?;
    Some(Part::Withdrawn {
        generation,
        chunk,
        chunks,
        hashes,
    })
}

fn write_claim(claim: &Claim, body: &mut Writer) {
    body.u32(claim.index);
    body.u64(claim.epoch);
    body.u64(claim.observers);
    body.u64(claim.number);
    body.0.push(u8::from(claim.renews));
    body.0.push(u8::from(claim.tenure.is_some()));
    claim.tenure.iter().for_each(|tenure| body.tenure(tenure));
}

fn read_claim(body: &mut Reader<'_>) -> Option<Claim> {
    Some(Claim {
        index: body.u32()?,
        epoch: body.u64()?,
        observers: body.u64()?,
        number: body.u64()?,
        renews: body.flag()?,
        tenure: if body.flag()? { Some(body.tenure()?) } else { None },
    })
}

fn write_response(response: &ClaimResponse, body: &mut Writer) {
    body.u32(response.index);
    body.u64(response.number);
    body.u64(response.epoch);
    let (verdict, to, left) = match response.verdict {
        Verdict::Granted => (0, None, Duration::ZERO),
        Verdict::Denied { to, left } => (1, to, left),
        Verdict::OtherObservers => (2, None, Duration::ZERO),
    };
    body.0.push(verdict);
    body.node(to);
    body.u32(u32::try_from(left.as_micros()).unwrap_or(u32::MAX));
    body.u64(response.term);
    body.node(response.holder);
}

fn read_response(body: &mut Reader<'_>) -> Option<ClaimResponse> {
    let index = body.u32()?;
    let number = body.u64()?;
    let epoch = body.u64()?;
    let [verdict] = body.take::<1>()?;
    let to = body.node()?;
    let left = body.u32()?;
    let verdict = match verdict {
        0 => Verdict::Granted,
        1 => Verdict::Denied {
            to,
            left: Duration::from_micros(left.into()),
        },
        2 => Verdict::OtherObservers,
        _ => return None,
    };
    Some(ClaimResponse {
        index,
        number,
        epoch,
        verdict,
        term: body.u64()?,
        holder: body.node()?,
    })
}
