//! Tests a worker that sends a manager too much.

use skep_orchestrator::authorization::Access;
use tokio_stream::StreamExt;
use tonic::Code;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;

use super::*;
use crate::rpc::channel::{ANY_MANAGER, Dialer, Trust};
use crate::rpc::wire::dispatcher_client::DispatcherClient;
use crate::rpc::wire::{AgentMessage, NodeToManager, Report};
use crate::server::METHODS;

async fn join_worker(manager: &Node) -> Identity {
    manager
        .join_as(&manager.cluster().worker_token)
        .await
        .2
        .unwrap()
        .identity
}

fn connect(worker: &Identity, manager: &Node) -> Channel {
    let dialer = Dialer::new(Trust::Member(credentials(worker, Vec::new())), Arc::default());
    dialer.channel(&manager.listen.to_string(), ANY_MANAGER).unwrap()
}

#[skep_sim_kernel::test]
async fn every_method_of_a_worker_refuses_a_large_message() {
    let manager = first_manager().await;
    let worker = join_worker(&manager).await;
    for (path, policy) in METHODS
        .iter()
        .filter(|(_, policy)| policy.access < Access::Manager)
    {
        assert!(policy.max_message <= 512 << 10, "{path}");
        let mut client = tonic::client::Grpc::new(connect(&worker, &manager));
        client.ready().await.unwrap();
        let request = tonic::Request::new(vec![0; policy.max_message]);
        let codec = tonic_prost::ProstCodec::<Vec<u8>, ()>::default();
        let response = client.unary(request, PathAndQuery::from_static(path), codec);
        let status = response.await.unwrap_err();
        assert_eq!(status.code(), Code::OutOfRange, "{path}: {status}");
    }
    assert!(
        METHODS
            .iter()
            .any(|(_, policy)| policy.max_message == MAX_MESSAGE_SIZE)
    );
    stop_all([manager]).await;
}

#[skep_sim_kernel::test]
async fn a_report_of_empty_elements_is_not_decoded() {
    let manager = first_manager().await;
    let worker = join_worker(&manager).await;
    let reports = vec![TaskReport::default(); 10_000];
    let message = Some(AgentMessage::Report(Report { reports }));
    let messages = tokio_stream::once(NodeToManager { message }).chain(tokio_stream::pending());
    let mut client = DispatcherClient::new(connect(&worker, &manager));
    let status = client.session(messages).await.unwrap_err();
    assert!(status.message().contains("more than 1024 tasks"), "{status}");
    stop_all([manager]).await;
}

#[skep_sim_kernel::test]
async fn a_node_with_too_many_open_calls_does_not_lock_out_others() {
    let manager = first_manager().await;
    let greedy = join_worker(&manager).await;
    let other = join_worker(&manager).await;
    let client = DispatcherClient::new(connect(&greedy, &manager));
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..20 {
        let mut client = client.clone();
        calls.spawn(async move { client.session(tokio_stream::pending()).await.unwrap_err() });
    }
    let status = calls.join_next().await.unwrap().unwrap();
    assert!(status.message().contains("too many open calls"), "{status}");
    next_assignments(&mut open_session(&other, vec![manager.listen.to_string()])).await;
    stop_all([manager]).await;
}
