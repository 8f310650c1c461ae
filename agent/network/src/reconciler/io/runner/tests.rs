//! Runs the real loop, schedule and step declarations with scripted steps and a paused clock.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::reconciler::core::order::{STEPS, Step};

#[derive(Default)]
struct Script {
    /// The steps that do not succeed.
    errors: Vec<(Step, StepError)>,
    /// The step that succeeds, but reports a problem.
    with_problem: Option<Step>,
    /// Whether each step changes all its outputs. Otherwise it changes none.
    changes_outputs: bool,
    /// The inputs that change before the next pass.
    changed: Inputs,
    ran: Vec<Step>,
}

struct ScriptedSteps {
    script: Arc<Mutex<Script>>,
    index: watch::Receiver<u64>,
}

impl Steps for ScriptedSteps {
    async fn wait(&mut self) -> ControlFlow<()> {
        self.index
            .changed()
            .await
            .map_or(ControlFlow::Break(()), ControlFlow::Continue)
    }

    fn read_inputs(&mut self, changed: &mut Inputs) -> u64 {
        changed.append(&mut self.script.lock().changed);
        *self.index.borrow_and_update()
    }

    async fn run(&mut self, run: &mut StepRun) -> StepResult {
        let mut script = self.script.lock();
        let spec = run.spec;
        script.ran.push(spec.step);
        if script.changes_outputs {
            spec.outputs.iter().for_each(|output| run.signal(*output));
        }
        if script.with_problem == Some(spec.step) {
            run.problems.push("port in use".to_string());
        }
        let error = script.errors.iter().find(|(step, _)| *step == spec.step);
        error.map_or(Ok(()), |(_, error)| Err(error.clone()))
    }

    fn background_problems(&self) -> Problems {
        Problems::default()
    }

    fn outage(&self) -> Option<String> {
        None
    }
}

struct Harness {
    script: Arc<Mutex<Script>>,
    index: watch::Sender<u64>,
    link_changes: watch::Sender<u64>,
    requests: mpsc::Sender<ApplyRequest>,
    reports: Reports,
    _task: AbortOnDropHandle<()>,
}

impl Harness {
    /// Starts the loop with index 1, and waits for its first pass.
    async fn start(failing: &[Step]) -> Self {
        let harness = Self::spawn();
        harness.fail(failing);
        settle().await;
        harness
    }

    /// Spawns the loop with index 1. Its first pass runs at the caller's next `await`.
    fn spawn() -> Self {
        let script = Arc::<Mutex<Script>>::default();
        let index = watch::Sender::new(1);
        let link_changes = watch::Sender::new(0);
        let (requests, receiver) = mpsc::channel(1);
        let reports = Reports::default();
        let runner = Runner::new(link_changes.subscribe(), receiver, reports.clone());
        let mut steps = ScriptedSteps {
            script: script.clone(),
            index: index.subscribe(),
        };
        let task = tokio::spawn(async move { runner.run(&mut steps).await });
        Self {
            script,
            index,
            link_changes,
            requests,
            reports,
            _task: AbortOnDropHandle::new(task),
        }
    }

    fn fail(&self, steps: &[Step]) {
        let error = |step: &Step| (*step, StepError::Failed("refused".to_string()));
        self.script.lock().errors = steps.iter().map(error).collect();
    }

    /// Raises the index, changes `inputs`, and returns the steps that run.
    async fn change(&self, inputs: &[Input]) -> Vec<Step> {
        self.take_runs();
        self.script.lock().changed.extend(inputs);
        self.index.send_modify(|index| *index += 1);
        settle().await;
        self.take_runs()
    }

    fn take_runs(&self) -> Vec<Step> {
        std::mem::take(&mut self.script.lock().ran)
    }

    async fn start_container(&self) -> Result<(), String> {
        let (reply, response) = oneshot::channel();
        self.requests.send(reply).await.unwrap();
        response.await.unwrap()
    }

    fn is_applied(&self) -> bool {
        *self.reports.applied.borrow() == *self.index.borrow()
    }

    fn has_port_rules(&self) -> bool {
        *self.reports.port_rules_applied.borrow() == *self.index.borrow()
    }

    fn problems(&self) -> Vec<String> {
        self.reports
            .problems
            .borrow()
            .iter()
            .map(|problem| problem.text.clone())
            .collect()
    }

    fn outage(&self) -> String {
        self.reports.outage.borrow().clone()
    }
}

/// Lets the loop finish its work. The paused clock advances only when all tasks are idle.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

/// The expected effects of a failure: the steps that are held back, whether containers start, and whether the
/// rules of host ports are in force. They are deliberately not derived from the declarations.
fn effects(failed: Step) -> (&'static [Step], bool, bool) {
    use Step::*;
    match failed {
        Interfaces => (
            &[Links, Veths, MeshRoutes, EgressIpv6, PolicyRouting],
            false,
            false,
        ),
        Maps => (&[Leases], false, false),
        Links | Programs | Tables | Dns | Firewall => (&[], false, false),
        Bans | BanTable => (&[], true, false),
        FloatingIps => (&[Leases], true, true),
        EndedTasks | NameServers | Veths | MeshRoutes | Uplinks | HostPorts | MeshPorts | MeshIpv6
        | EgressIpv6 | Bridges | PolicyRouting | PortForwarding | Ipsec | Gateway | Leases | Probes
        | TaskDevices | Zones => (&[], true, true),
    }
}

#[tokio::test(start_paused = true)]
async fn each_step_fails_reports_and_recovers_on_its_own() {
    for spec in STEPS {
        let failed = spec.step;
        let (held_back, can_start, has_port_rules) = effects(failed);
        let node = Harness::start(&[]).await;
        node.fail(&[failed]);
        node.script.lock().changes_outputs = true;
        let ran = node
            .change(&[Input::Assignments, Input::EndedTasks, Input::Timer])
            .await;
        let all = STEPS.iter().map(|spec| spec.step);
        // `Programs` reads only what `Links` writes.
        let is_idle =
            |step: &Step| held_back.contains(step) || (failed, *step) == (Step::Interfaces, Step::Programs);
        assert_eq!(
            ran,
            Vec::from_iter(all.filter(|step| !is_idle(step))),
            "{failed:?}"
        );

        let message = format!("cannot update {}: refused", spec.subject);
        assert_eq!(node.problems(), [message.as_str()]);
        assert_eq!(node.outage(), "", "{failed:?}");
        assert_eq!(node.is_applied(), can_start, "{failed:?}");
        assert_eq!(node.has_port_rules(), has_port_rules, "{failed:?}");
        node.script.lock().changes_outputs = false;
        let expected = if can_start { Ok(()) } else { Err(message) };
        assert_eq!(node.start_container().await, expected, "{failed:?}");

        // No input changes, and the timer is not due yet.
        node.take_runs();
        node.fail(&[]);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(node.take_runs(), [&[failed], held_back].concat());
        assert_eq!(node.problems(), [""; 0]);
        assert!(node.is_applied() && node.has_port_rules(), "{failed:?}");
        assert_eq!(node.start_container().await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_runs_only_when_an_input_changes() {
    use Step::*;
    let node = Harness::start(&[]).await;
    assert_eq!(node.take_runs().len(), STEPS.len());
    assert_eq!(node.change(&[]).await, []);
    assert!(node.is_applied());
    assert_eq!(
        node.change(&[Input::FirewallLoss]).await,
        [BanTable, Zones, Firewall]
    );
    assert_eq!(node.change(&[Input::TunnelAddresses]).await, [Tables]);
    node.script.lock().changes_outputs = true;
    assert_eq!(
        node.change(&[Input::TunnelAddresses]).await,
        [Tables, BanTable, Maps, Firewall]
    );
}

#[tokio::test(start_paused = true)]
async fn the_timer_checks_for_drift() {
    use Step::*;
    let node = Harness::start(&[]).await;
    node.take_runs();
    sleep(RESYNC_INTERVAL).await;
    assert_eq!(
        node.take_runs(),
        [
            NameServers,
            Interfaces,
            Veths,
            EgressIpv6,
            PortForwarding,
            Ipsec,
            Maps,
            TaskDevices,
            Zones,
            Firewall
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn interface_changes_are_debounced_but_never_left_behind() {
    let node = Harness::start(&[]).await;
    node.take_runs();
    for _ in 0..10 {
        node.link_changes.send_modify(|count| *count += 1);
        settle().await;
    }
    assert_eq!(node.take_runs(), []);
    sleep(LINK_DEBOUNCE * 2).await;
    assert_eq!(node.take_runs(), [Step::Interfaces]);

    node.link_changes.send_modify(|count| *count += 1);
    assert_eq!(node.change(&[]).await, [Step::Interfaces]);
    sleep(LINK_DEBOUNCE * 2).await;
    assert_eq!(node.take_runs(), []);
}

#[tokio::test(start_paused = true)]
async fn retries_slow_down_and_never_end() {
    let node = Harness::start(&[Step::Gateway]).await;
    let retries_within = async |seconds| {
        node.take_runs();
        sleep(Duration::from_secs(seconds)).await;
        let runs = node.take_runs();
        runs.iter().filter(|step| **step == Step::Gateway).count()
    };
    // The delays are between a half and all of 0.2, 0.4, 0.8, 1.6, 3.2 and then always 5 s.
    assert!((3..=4).contains(&retries_within(2).await));
    retries_within(10).await;
    assert!((19..=41).contains(&retries_within(100).await));
}

#[tokio::test(start_paused = true)]
async fn a_container_start_does_not_wait_for_the_backoff() {
    let node = Harness::start(&[Step::Firewall]).await;
    node.fail(&[]);
    assert_eq!(node.start_container().await, Ok(()));
}

/// If the overdue retry of such a step woke the loop, the loop would spin and this test would hang.
#[tokio::test(start_paused = true)]
async fn a_failed_step_is_not_retried_while_it_is_held_back() {
    let node = Harness::start(&[Step::Links]).await;
    node.fail(&[Step::Links, Step::Interfaces]);
    node.change(&[Input::DriverEvent]).await;
    sleep(RESYNC_INTERVAL * 2).await;
    assert!(!BTreeSet::from_iter(node.take_runs()).contains(&Step::Links));
    assert_eq!(node.problems().len(), 2);
    node.fail(&[]);
    sleep(RESYNC_INTERVAL).await;
    assert_eq!(node.problems(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_an_outage_until_the_network_has_worked() {
    let node = Harness::start(&[Step::Maps]).await;
    assert_eq!(node.outage(), "cannot update the eBPF maps: refused");
    node.fail(&[]);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(node.outage(), "");
    assert!(node.is_applied());
}

#[tokio::test(start_paused = true)]
async fn a_problem_is_checked_again_in_every_pass_and_holds_nothing_back() {
    let node = Harness::start(&[]).await;
    node.script.lock().with_problem = Some(Step::MeshPorts);
    node.change(&[Input::Assignments]).await;
    assert_eq!(node.problems(), ["port in use"]);
    assert!(node.is_applied());
    node.script.lock().with_problem = None;
    assert_eq!(node.change(&[]).await, [Step::MeshPorts]);
    assert_eq!(node.problems(), [""; 0]);
    assert_eq!(node.change(&[]).await, []);
}

#[tokio::test(start_paused = true)]
async fn only_restricted_host_ports_wait_while_the_bans_are_loading() {
    let node = Harness::start(&[]).await;
    node.script.lock().errors = vec![(Step::BanTable, StepError::Waiting)];
    node.change(&[Input::Bans]).await;
    assert!(node.is_applied() && !node.has_port_rules());
    assert_eq!(node.problems(), [""; 0]);
    assert_eq!(node.start_container().await, Ok(()));
    node.fail(&[]);
    assert_eq!(node.change(&[Input::BanTableEvent]).await, [Step::BanTable]);
    assert!(node.has_port_rules());
}

#[tokio::test(start_paused = true)]
async fn a_slow_firewall_delays_container_starts_but_no_other_step() {
    for failing in [&[][..], &[Step::Firewall]] {
        let node = Harness::start(&[]).await;
        node.script.lock().errors = vec![(Step::Firewall, StepError::Waiting)];
        node.change(&[Input::Assignments]).await;
        let (reply, mut response) = oneshot::channel();
        node.requests.send(reply).await.unwrap();
        assert!(node.change(&[Input::Health]).await.contains(&Step::Maps));
        sleep(RESYNC_INTERVAL).await;
        assert_eq!(response.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        assert!(!node.is_applied());
        node.fail(failing);
        node.change(&[Input::NftEvent]).await;
        assert_eq!(response.try_recv().unwrap().is_ok(), failing.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn one_container_without_its_program_does_not_hold_back_the_leases() {
    let node = Harness::start(&[]).await;
    node.script.lock().errors = vec![(Step::Maps, StepError::Incomplete("refused".to_string()))];
    let ran = node.change(&[Input::Assignments, Input::Health]).await;
    assert!(ran.contains(&Step::Leases));
    let message = "cannot update the eBPF maps: refused".to_string();
    assert_eq!(node.start_container().await, Err(message));
    node.fail(&[]);
    sleep(Duration::from_secs(1)).await;
    assert!(node.is_applied());
}

#[tokio::test(start_paused = true)]
async fn network_has_started_when_its_first_update_has_ended() {
    for failing in [&[][..], &[Step::Firewall]] {
        let harness = Harness::spawn();
        let has_started = || *harness.reports.has_started.borrow();
        let slow_firewall = || harness.script.lock().errors = vec![(Step::Firewall, StepError::Waiting)];
        slow_firewall();
        sleep(RESYNC_INTERVAL * 10).await;
        assert!(!has_started());
        harness.fail(failing);
        harness.change(&[Input::NftEvent]).await;
        assert!(has_started());
        // Other nodes keep testing this node during later updates.
        slow_firewall();
        harness.change(&[Input::Assignments]).await;
        assert!(has_started());
    }
}
