//! The message in which a node reports the states of its tasks. A node splits a long list into several
//! messages.

use bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType, message, skip_field};
use prost::{DecodeError, Message};
use skep_model::TaskReport;
use skep_orchestrator::size_limits;

const MAX_TASKS: usize = 1024;
/// The max size of a message with several tasks. It is half of the message size limit that the session's
/// method has in `control/manager/proto/`.
const MAX_BYTES: usize = 256 << 10;
const REPORTS_TAG: u32 = 1;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    pub reports: Vec<TaskReport>,
}

impl Report {
    /// Packs the reports, in order, into messages that a manager accepts.
    pub fn split(reports: Vec<TaskReport>) -> Vec<Report> {
        let mut messages: Vec<Report> = Vec::new();
        let mut bytes = 0;
        for mut report in reports {
            size_limits::truncate_status(&mut report.status);
            let length = message::encoded_len(REPORTS_TAG, &report);
            bytes += length;
            match messages.last_mut() {
                Some(last) if bytes <= MAX_BYTES && last.reports.len() < MAX_TASKS => {
                    last.reports.push(report)
                }
                _ => {
                    bytes = length;
                    messages.push(Report {
                        reports: vec![report],
                    });
                }
            }
        }
        messages
    }

    /// Returns the memory, in bytes, that the decoded reports and their ports take, not counting strings.
    pub fn decoded_overhead(&self) -> usize {
        let reports = self.reports.iter();
        reports
            .map(|report| size_of_val(report) + size_of_val(&report.status.ports[..]))
            .sum()
    }
}

/// A hand-written decoder that stops at [`MAX_TASKS`]. The limit is needed because an empty report takes
/// about 80 times its encoded size once decoded.
impl Message for Report {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        message::encode_repeated(REPORTS_TAG, &self.reports, buffer);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            REPORTS_TAG if self.reports.len() < MAX_TASKS => {
                message::merge_repeated(wire_type, &mut self.reports, buffer, context)
            }
            #[expect(deprecated, reason = "prost has no other constructor for this error")]
            REPORTS_TAG => Err(DecodeError::new(format!(
                "a report has more than {MAX_TASKS} tasks"
            ))),
            _ => skip_field(wire_type, tag, buffer, context),
        }
    }

    fn encoded_len(&self) -> usize {
        message::encoded_len_repeated(REPORTS_TAG, &self.reports)
    }

    fn clear(&mut self) {
        self.reports.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_messages_are_accepted_and_lose_no_task() {
        let mut reports = vec![TaskReport::default(); 3 * MAX_TASKS];
        for report in &mut reports[..100] {
            report.status.err = "x".repeat(10_000);
        }
        let mut received = Vec::new();
        for message in Report::split(reports.clone()) {
            let bytes = message.encode_to_vec();
            assert!(bytes.len() <= MAX_BYTES);
            received.extend(Report::decode(&bytes[..]).unwrap().reports);
        }
        assert!(received == reports);
    }
}
