//! The model's volumes that a person has copied to a host, and its check that a new service starts on them. If it
//! cannot, `skep status` must report that.

use proptest::prelude::*;
use skep_model::*;

use super::events::{Event, SERVICES};
use super::{HOSTS, Model};

/// The service, and its only volume. No other service mounts that name.
const APP: usize = 2;
const NAME: &str = SERVICES[APP].1[0];

impl Model {
    pub fn report_names(&mut self, host: usize) {
        let host = &self.hosts[host];
        let names = Vec::from_iter(host.disk.keys().cloned());
        let stored = self.world.state.volume_names.get(host.node_id.as_str());
        if self.reports_names && names != stored.map_or(&[][..], |list| &list.names) {
            self.apply(Change::ReportVolumes(ReportVolumes {
                node_id: host.node_id.clone().into(),
                kind: VolumeReportKind::Names.into(),
                names,
                ..ReportVolumes::default()
            }));
        }
    }

    /// Copies data to the host, plays the history, and deploys the service. Returns the violations.
    fn deploy_on_copy(mut self, host: usize, history: &[Event]) -> Vec<String> {
        let copied = self.oracle.start_unpinned(NAME, None, None);
        self.hosts[host].disk.entry(NAME.to_string()).or_default().data = Some(copied);
        self.settle();
        history.iter().for_each(|event| self.handle(event));
        self.settle();
        let (is_known, is_up) = (self.is_member(host), !self.hosts[host].is_off);
        self.handle(&Event::Deploy(APP));
        self.settle();
        let runs_app = |host: usize| {
            self.hosts[host]
                .running
                .values()
                .flatten()
                .any(|name| name == NAME)
        };
        let is_elsewhere = (0..HOSTS).any(|other| other != host && runs_app(other));
        let is_reported = self
            .fresh_findings()
            .concat()
            .contains(&format!("volume {NAME} on"));
        if is_known && is_up && !runs_app(host) {
            self.oracle
                .violations
                .push(format!("app does not start on the data on h{host}"));
        } else if is_known && is_elsewhere != is_reported {
            self.oracle
                .violations
                .push(format!("empty start: {is_elsewhere}, finding: {is_reported}"));
        }
        self.play(&[])
    }
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        Just(Event::Settle),
        (0..APP).prop_map(Event::Deploy),
        (0..HOSTS).prop_map(Event::PowerOff),
        (0..HOSTS).prop_map(Event::PowerOn),
        (0..HOSTS).prop_map(Event::Rejoin),
        (0..HOSTS).prop_map(Event::RemoveNode),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn a_service_starts_on_data_that_was_copied_by_hand(
        host in 0..HOSTS,
        history in prop::collection::vec(event(), 0..8),
    ) {
        prop_assert_eq!(Model::new(true).deploy_on_copy(host, &history), [""; 0]);
    }
}

#[test]
fn the_model_finds_managers_that_know_only_recorded_volumes() {
    for (history, violation) in [
        (&[][..], "app does not start on the data on h2"),
        (&[Event::PowerOff(2)], "empty start: true, finding: false"),
    ] {
        assert_eq!(Model::new(true).deploy_on_copy(2, history), [""; 0]);
        let blind = Model {
            reports_names: false,
            ..Model::new(true)
        };
        assert_eq!(blind.deploy_on_copy(2, history), [violation]);
    }
}
