//! Runs a session that a manager has accepted. Passes messages in both directions, and sends heartbeats.

use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use super::leader_check::until_replaced;
use super::{
    HandleDropped, NodeMessage, Session, SessionClient, SessionEvent, heartbeat_period, wrap_message,
};
use crate::clock::Clock;
use crate::rpc::chunking::Reassembler;
use crate::rpc::wire::{AgentMessage, ManagerMessage, ManagerToNode, NodeHeartbeat, NodeToManager, Report};

impl SessionClient {
    /// Runs a session until it ends, or until its manager is silent and no longer the leader. Returns why the
    /// session ended.
    pub(super) async fn serve_until_replaced(
        &mut self,
        address: &str,
        session: Session,
    ) -> Result<String, HandleDropped> {
        let managers = self.managers.clone();
        let last_read = session.last_read.clone();
        tokio::select! {
            biased;
            reason = self.serve(session) => reason,
            reason = until_replaced(&managers, address, &last_read) => {
                self.failed.insert(address.to_string());
                Ok(reason)
            }
        }
    }

    /// Runs a session until it ends. Returns the reason.
    async fn serve(&mut self, session: Session) -> Result<String, HandleDropped> {
        let Session {
            mut incoming,
            outgoing,
            heartbeat,
            ..
        } = session;
        // Heartbeats run in their own task, because this loop blocks while the agent handles an event.
        let period = watch::Sender::new(heartbeat);
        let clock = self.managers.credentials.clock.clone();
        let heartbeats = send_heartbeats(outgoing.clone(), period.subscribe(), clock);
        let _heartbeat_task = AbortOnDropHandle::new(tokio::spawn(heartbeats));
        let mut chunks = Reassembler::default();
        let reason = loop {
            tokio::select! {
                message = incoming.message() => match message {
                    Ok(Some(message)) => match self.handle_message(message, &mut chunks, &period) {
                        Ok(Some(event)) => self.emit(event).await?,
                        Ok(None) => {}
                        Err(reason) => break reason,
                    },
                    Ok(None) => break "the manager closed the session".to_string(),
                    Err(status) => break status.message().to_string(),
                },
                message = self.messages.recv() => {
                    let Some(message) = message else {
                        return Err(HandleDropped);
                    };
                    for wire_message in self.encode(message) {
                        if outgoing.send(wrap_message(wire_message)).await.is_err() {
                            return Ok("the session broke".to_string());
                        }
                    }
                }
                () = self.events.closed() => return Err(HandleDropped),
            }
        };
        Ok(reason)
    }

    /// Handles a message from the manager, and returns the event for the agent, if any. An error is the
    /// reason to end the session.
    fn handle_message(
        &mut self,
        message: ManagerToNode,
        chunks: &mut Reassembler,
        period: &watch::Sender<Duration>,
    ) -> Result<Option<SessionEvent>, String> {
        let Some(payload) = chunks.push(message).map_err(|error| error.to_string())? else {
            return Ok(None);
        };
        Ok(match payload {
            ManagerMessage::Content(content) => {
                self.contents.add(content);
                None
            }
            ManagerMessage::Assignments(mut assignments) => {
                self.contents
                    .fill(&mut assignments)
                    .map_err(|missing| missing.to_string())?;
                self.peers_digest.clone_from(&assignments.peers_digest);
                Some(SessionEvent::Assignments(*assignments))
            }
            ManagerMessage::Seen(proof) => {
                self.commit_proof = Some(proof.clone());
                Some(SessionEvent::CommitProof(proof))
            }
            ManagerMessage::Log(request) => Some(SessionEvent::Log(request)),
            ManagerMessage::Tunnel(request) => Some(SessionEvent::Tunnel(request)),
            ManagerMessage::Welcome(welcome) => {
                period.send_replace(heartbeat_period(&welcome));
                None
            }
            ManagerMessage::Redirect(_) => return Err("the manager no longer leads".to_string()),
            ManagerMessage::Chunk(_) => return Err("the manager sent a chunk inside a chunk".to_string()),
        })
    }

    fn encode(&mut self, message: NodeMessage) -> Vec<AgentMessage> {
        match message {
            NodeMessage::Report(reports) => Report::split(reports)
                .into_iter()
                .map(AgentMessage::Report)
                .collect(),
            NodeMessage::Applied(index) => vec![AgentMessage::Applied(index)],
            NodeMessage::Status(status) => {
                self.status = status.clone();
                vec![AgentMessage::Status(status)]
            }
        }
    }
}

/// Sends heartbeats until the session's queue closes. Sends one at once when the period changes.
async fn send_heartbeats(
    outgoing: mpsc::Sender<NodeToManager>,
    mut period: watch::Receiver<Duration>,
    clock: Clock,
) {
    loop {
        let interval = *period.borrow_and_update();
        tokio::select! {
            // Jitter by up to 10%, as swarmkit does.
            () = tokio::time::sleep(interval.mul_f64(rand::random_range(0.9..1.0))) => {}
            Ok(()) = period.changed() => {}
        }
        let heartbeat = NodeHeartbeat { now: clock.now() };
        if outgoing
            .send(wrap_message(AgentMessage::Heartbeat(heartbeat)))
            .await
            .is_err()
        {
            return;
        }
    }
}
