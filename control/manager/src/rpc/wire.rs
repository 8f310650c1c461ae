//! The messages, clients and servers of node RPC, which `build.rs` generates from `proto/`.

pub use append_response::Outcome as AppendOutcome;
pub use generated::*;
pub use manager_to_node::Message as ManagerMessage;
pub use node_to_manager::Message as AgentMessage;

pub use super::task_report::Report;

#[expect(clippy::large_enum_variant, reason = "few `AgentMessage`s exist at a time")]
mod generated {
    tonic::include_proto!("skep.v1");
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn a_development_build_supports_no_feature_level() {
        let level_6_in_tag_8 = [8 << 3, 6];
        let request = IssueRequest::decode(level_6_in_tag_8.as_slice()).unwrap();
        assert_eq!(request.newest_level, 0);
    }
}
