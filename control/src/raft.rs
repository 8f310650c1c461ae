//! Raft: the managers' replicated log. `raft/group.rs` has the timing of elections and heartbeats. `raft/propose.rs` says how
//! long a request waits for a leader, and `raft/network.rs` how long it waits for another manager. `raft/{past,recall,admit}.rs`
//! deal with disks that were set back to older data.
//!
//! Only this module knows openraft, apart from `rpc/server/raft.rs` and `leader/{members,joins}.rs`.
//!
//! In reading order: [`types`] (the type parameters of openraft), [`record`] (how its types are encoded), [`seal`] (records at
//! rest), [`log`] (log and vote in redb), [`machine`] (the state and its snapshots), [`runtime`] (how long its calls may take),
//! [`network`] (RPCs to peers), [`group`] (this member), [`propose`] (writes and reads through the leader), [`tickets`] (which
//! write is which), [`pulse`] (the leader says that it is alive), [`elect`] (pre-vote), [`hand_over`] (a planned change of
//! leader), [`snapshots`] (when one is due), [`halt`] (why a manager stopped), [`damage`] (a store that cannot be read), [`time`]
//! (whose clock is right), [`rounds`] and [`roll_call`] (who hears the leader now), [`catch_up`] (how far a new member is).
//!
//! For recovery: [`seed`] (the store of a restored backup), [`meet`] (members whose addresses have all changed).
//!
//! Against disks that were set back: [`lineage`] (who wrote what), [`past`] (the newest entry known to be committed),
//! [`recall`] (asks the other members for it), [`confirmed`] (what each member confirmed to this leader), [`admit`] (what
//! openraft must not see), [`audit`] (hashes of the state).

pub mod admit;
pub mod audit;
pub mod catch_up;
pub mod confirmed;
pub mod damage;
pub mod elect;
pub mod group;
pub mod halt;
pub mod hand_over;
pub mod lineage;
pub mod log;
pub mod machine;
pub mod meet;
pub mod network;
pub mod past;
pub mod propose;
pub mod pulse;
pub mod recall;
pub mod record;
pub mod roll_call;
pub mod rounds;
pub mod runtime;
pub mod seal;
pub mod seed;
pub mod snapshots;
pub mod tickets;
pub mod time;
pub mod types;
