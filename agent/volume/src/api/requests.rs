//! The requests of `POST /skep/volume-backups`, and the type of each response. No response contains a secret.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use skep_model::json::by_name;
use skep_model::{
    ClusterId, MoveId, Nanos, NodeId, OpenEnum, RecoveryPoint, RepositoryAssignment, Timestamp, VolumeId,
    VolumeJobId, VolumeJobKind, VolumeJobStatus,
};
use skep_storage::backups::Backup;

use crate::identity::choose_command::{ChooseVolume, VolumeDescription};
use crate::replication::user_commands::{FailoverProposal, NearestRecoveryPoint, Overview};

/// A request with its response type. The client and the handler both take the type from here.
pub trait Request {
    type Response: Serialize + DeserializeOwned;

    fn into_body(self) -> Body;
}

/// Implements [`Request`]. Each row has a request, its response, and the function that builds its [`Body`].
macro_rules! requests {
    ($($request:ty => $response:ty, $into_body:expr;)+) => {$(
        impl Request for $request {
            type Response = $response;

            fn into_body(self) -> Body {
                let into_body: fn(Self) -> Body = $into_body;
                into_body(self)
            }
        }
    )+};
}

requests! {
    GetRepository => Option<RepositoryInfo>, |_| Body::Repository;
    Probe => ProbeResult, Body::Probe;
    SetRepository => bool, Body::SetRepository;
    Recover => Vec<String>, Body::Recover;
    SetSchedule => (), Body::SetSchedule;
    RemoveRepository => (), |_| Body::RemoveRepository;
    ConfirmPassword => (), Body::ConfirmPassword;
    AddPassword => (), Body::AddPassword;
    ListBackups => Vec<Backup>, |_| Body::Backups;
    Locate => VolumeLocation, Body::Locate;
    StartJob => (), Body::Start;
    ListJobs => Vec<JobRow>, |_| Body::Jobs;
    CancelJob => (), Body::Cancel;
    DescribeVolume => VolumeDescription, Body::DescribeVolume;
    ChooseVolume => (), Body::ChooseVolume;
    ListReplications => Overview, |_| ReplicationBody::List.into();
    SetInterval => (), |request| ReplicationBody::SetInterval(request).into();
    SetNodes => (), |request| ReplicationBody::SetNodes(request).into();
    ProposeFailover => Vec<FailoverProposal>, |request| ReplicationBody::ProposeFailover(request).into();
    StartFailover => Vec<MoveId>, |request| ReplicationBody::StartFailover(request).into();
    FindRecoveryPoint => Option<NearestRecoveryPoint>, |request| ReplicationBody::Nearest(request).into();
}

/// The JSON body of any request.
#[derive(Serialize, Deserialize)]
pub enum Body {
    Repository,
    Probe(Probe),
    SetRepository(SetRepository),
    Recover(Recover),
    SetSchedule(SetSchedule),
    RemoveRepository,
    ConfirmPassword(ConfirmPassword),
    AddPassword(AddPassword),
    Backups,
    Locate(Locate),
    Start(StartJob),
    Jobs,
    Cancel(CancelJob),
    DescribeVolume(DescribeVolume),
    ChooseVolume(ChooseVolume),
    Replication(ReplicationBody),
}

#[derive(Serialize, Deserialize)]
pub enum ReplicationBody {
    List,
    SetInterval(SetInterval),
    SetNodes(SetNodes),
    ProposeFailover(ProposeFailover),
    StartFailover(StartFailover),
    Nearest(FindRecoveryPoint),
}

impl From<ReplicationBody> for Body {
    fn from(body: ReplicationBody) -> Body {
        Body::Replication(body)
    }
}

/// Returns the swarm's repository, if it has one.
pub struct GetRepository;

/// Checks whether a backup repository exists at the given location, and whether it is this swarm's.
#[derive(Serialize, Deserialize)]
pub struct Probe(pub RepositoryConfig);

/// Sets the repository, and returns whether its access key may delete files. If no password is given, the
/// swarm's master key must be able to open the repository.
#[derive(Serialize, Deserialize)]
pub struct SetRepository {
    pub config: RepositoryConfig,
    pub password: Option<String>,
    pub is_password_new: bool,
    pub schedule: Option<String>,
    /// The value of `--recover`. It is required if a new repository has volumes of other swarms.
    pub recover: Option<String>,
}

/// Takes over the volumes of the swarm with this id. Returns one line of text per volume.
#[derive(Serialize, Deserialize)]
pub struct Recover(pub ClusterId);

/// Sets the cron schedule of backups, or `off`.
#[derive(Serialize, Deserialize)]
pub struct SetSchedule(pub String);

/// Disables backups, and forgets the repository's keys.
pub struct RemoveRepository;

/// Checks the repository's password, and records that the user has it.
#[derive(Serialize, Deserialize)]
pub struct ConfirmPassword(pub String);

/// Adds a password to the repository.
#[derive(Serialize, Deserialize)]
pub struct AddPassword(pub String);

/// Returns all backups in the repository.
pub struct ListBackups;

/// Finds a volume's node, consistency group and services.
#[derive(Serialize, Deserialize)]
pub struct Locate {
    pub volume: String,
    /// The node's name or id.
    pub node: Option<String>,
}

/// Starts a job.
#[derive(Serialize, Deserialize)]
pub struct StartJob {
    /// The client chooses the id, so that it can find the job if the response is lost.
    pub id: VolumeJobId,
    pub kind: OpenEnum<VolumeJobKind>,
    /// `None` runs the job on the manager that handles the request.
    pub node_id: Option<NodeId>,
    pub volumes: Vec<String>,
    pub backup: String,
    pub backup_at: Timestamp,
    pub recovery_point: Option<RecoveryPoint>,
}

/// Returns all jobs, oldest first.
pub struct ListJobs;

#[derive(Serialize, Deserialize)]
pub struct CancelJob(pub VolumeJobId);

/// Describes the volume with this name or id.
#[derive(Serialize, Deserialize)]
pub struct DescribeVolume(pub String);

/// Returns the replication settings, and the state of each standby.
pub struct ListReplications;

/// Sets the replication interval; 0 turns replication off.
#[derive(Serialize, Deserialize)]
pub struct SetInterval(pub Nanos);

/// Sets the swarm's label `skep.volume.replication-nodes`.
#[derive(Serialize, Deserialize)]
pub struct SetNodes(pub String);

/// Returns a proposal for each group of volumes.
#[derive(Serialize, Deserialize)]
pub struct ProposeFailover {
    pub volume: Option<String>,
    pub from: Option<String>,
}

/// Starts the confirmed failovers, and returns the ids of their moves.
#[derive(Serialize, Deserialize)]
pub struct StartFailover(pub Vec<FailoverProposal>);

/// Returns the standby's last recovery point at or before `at`, unless a backup may be closer to `at`.
#[derive(Serialize, Deserialize)]
pub struct FindRecoveryPoint {
    pub node_id: NodeId,
    pub volume: String,
    pub at: Timestamp,
}

/// A repository, as specified by the user.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct RepositoryConfig {
    pub location: String,
    pub endpoint: String,
    pub region: String,
    pub key_id: String,
    pub secret_key: String,
    pub session_token: String,
    pub roots: String,
}

impl RepositoryConfig {
    pub fn with_key(self, master_key: String) -> RepositoryAssignment {
        RepositoryAssignment {
            location: self.location,
            endpoint: self.endpoint,
            region: self.region,
            key_id: self.key_id,
            secret_key: self.secret_key,
            session_token: self.session_token,
            roots: self.roots,
            master_key,
        }
    }
}

#[derive(Serialize, Deserialize)]
pub struct RepositoryInfo {
    pub location: String,
    pub endpoint: String,
    pub schedule: String,
    pub is_password_confirmed: bool,
}

/// Whether a location holds a repository, and whether it is this swarm's.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeResult {
    Nothing,
    OwnRepository,
    OtherRepository,
}

/// A volume's node, consistency group and services.
#[derive(Serialize, Deserialize)]
pub struct VolumeLocation {
    pub swarm: ClusterId,
    pub node_id: NodeId,
    pub node: String,
    /// The volume's id; empty if it has no record.
    pub id: VolumeId,
    /// The volumes that are saved at one point in time.
    pub volumes: Vec<String>,
    /// The services that run with these volumes.
    pub services: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
pub struct JobRow {
    pub id: VolumeJobId,
    #[serde(with = "by_name")]
    pub kind: VolumeJobKind,
    pub node: String,
    pub volumes: Vec<String>,
    /// The creation time in Unix seconds.
    pub created_at: i64,
    pub phase: JobPhase,
    pub is_open: bool,
    #[serde(flatten)]
    pub status: VolumeJobStatus,
}

/// A [`skep_model::VolumeJobPhase`] as users see it: a job that is queued behind another one is `Waiting`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JobPhase {
    Waiting,
    Swapping,
    Done,
    Failed,
    /// A phase of a newer agent is read as this one.
    #[serde(other)]
    Working,
}

impl fmt::Display for JobPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
