//! Carries out the steps from `core/plan.rs`: stores and removes secrets and configs, and calls the ACME
//! server. Sets how often an order is polled, and how long to wait before retrying an unreachable server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use skep_manager::{Clock, ControlError, Manager};
use skep_model::{SecretOrConfigId, SecretOrConfigKind};
use skep_orchestrator::gateway::gateway;
use skep_orchestrator::state::ClusterState;
use skep_routing::certificate::{CertificateError, Names, bundle};
use skep_routing::table::Table;
use tokio::time::Instant;

use crate::core::dns_record::Delay;
use crate::core::domain_sets::{desired_certificates, routing_table};
use crate::core::inventory::{Inventory, Order, ParseCache, read_inventory};
use crate::core::names::title;
use crate::core::order_action::{
    ORDER_TIMEOUT, OrderAction, OrderFailure, PendingChallenge, gateway_applied_index, next_action,
};
use crate::core::order_progress::Progress;
use crate::core::plan::{PlanInput, Step, plan};
use crate::core::rate_limit::{self, Attempt};
use crate::core::renewal::{Renewal, Renewals};
use crate::core::settings::{Policy, Server, policy, port_error};
use crate::error_format::chain;
use crate::io::acme::{Acme, AcmeError, ChallengeChoice};
use dns_solver::{DnsSolver, Readiness};
use store::CertificateStore;

mod dns_solver;
mod store;
#[cfg(test)]
mod tests;

/// The time between two reconcile passes while no order is in flight. A change of the swarm's state starts a
/// pass immediately.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// The time between two reconcile passes while an order is in flight.
const BUSY_INTERVAL: Duration = Duration::from_millis(200);
/// How often an order is polled while it waits for the server or a gateway.
const ORDER_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often an order is polled while it waits for its TXT records.
const DNS_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The extra delay between all nodes having a challenge response and the request for validation. It gives
/// each node's agent time to pass the response on to its gateway.
const PROPAGATION_DELAY: Duration = Duration::from_secs(1);
/// How long a server is not contacted after it has failed.
const SERVER_BACKOFF: Duration = Duration::from_secs(60);
/// The longest delay that a server may add after it has refused an account. Let's Encrypt limits accounts per 3 hours.
const MAX_ACCOUNT_BACKOFF: Duration = Duration::from_secs(3 * 3600);
/// How long an order is skipped after an error. It is longer than [`SERVER_BACKOFF`], so that the order that
/// failed is not the first to be tried when the server's backoff ends.
const ORDER_BACKOFF: Duration = Duration::from_secs(70);
/// The time between two batches of queries for renewal info. It spreads out the queries of a new leader,
/// which must ask the ACME server about every certificate.
const RENEWAL_QUERY_INTERVAL: Duration = Duration::from_secs(5);
/// Seconds to wait before querying the ACME server for renewal info again, if the last query returned no
/// info.
const RENEWAL_INFO_RETRY_DELAY: i64 = 6 * 3600;

#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Acme(#[from] AcmeError),
    /// A request to the manager failed. The next pass makes a new plan.
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error("create a key or a signing request")]
    Key(#[from] rcgen::Error),
    #[error("the ACME server gave a certificate that cannot be used: {0}")]
    InvalidCertificate(#[from] CertificateError),
    #[error(
        "the ACME server gave a certificate that is for other names, or not valid now: is the clock of the managers right?"
    )]
    WrongCertificate,
    #[error("the order did not end within {} minutes", ORDER_TIMEOUT / 60)]
    TimedOut,
    #[error("{}", .0.text)]
    OrderFailed(OrderFailure),
}

/// The certificate controller. It lives for one term as leader.
pub struct Controller {
    manager: Arc<Manager>,
    clock: Clock,
    store: CertificateStore,
    acme: Option<Acme>,
    table: Option<Table>,
    parse_cache: ParseCache,
    renewals: Renewals,
    /// The orders that were recently sent to the server. `None` before the first pass.
    attempts: Option<Vec<Attempt>>,
    /// When each order is polled next, by order id.
    next_poll: BTreeMap<SecretOrConfigId, Instant>,
    /// The ids of the orders whose challenge responses had reached all nodes by the last poll.
    propagated: BTreeSet<SecretOrConfigId>,
    /// The settings of the last pass.
    server: Option<Server>,
    backoff_until: Instant,
}

/// The inputs of one reconcile pass.
struct PassContext {
    state: Arc<ClusterState>,
    inventory: Inventory,
    server: Option<Server>,
    applied_index: Option<u64>,
    /// The current time, in Unix seconds.
    now: i64,
}

impl Controller {
    pub fn new(manager: Arc<Manager>, clock: Clock) -> Controller {
        Controller {
            store: CertificateStore::new(manager.clone()),
            manager,
            clock,
            acme: None,
            table: None,
            parse_cache: ParseCache::new(),
            renewals: Renewals::new(),
            attempts: None,
            next_poll: BTreeMap::new(),
            propagated: BTreeSet::new(),
            server: None,
            backoff_until: Instant::now(),
        }
    }

    /// Runs all steps that are possible now. Returns how long to wait for the next pass.
    pub async fn reconcile(&mut self) -> Duration {
        let state = self.manager.state().borrow().clone();
        let inventory = read_inventory(&state, &mut self.parse_cache);
        self.prune(&inventory);
        let policy = gateway(&state).map(|gateway| policy(&state, gateway));
        let is_ordering = matches!(policy, Some(Policy::Order(_)));
        self.dns_solver(&inventory).clean_up(&state, is_ordering).await;
        let server = match policy {
            Some(Policy::Order(server)) => Some(server),
            Some(Policy::Off) => None,
            Some(Policy::Blocked(_)) | None => return IDLE_INTERVAL,
        };
        if self.server != server {
            // The user may have corrected the cause of the backoff.
            (self.server, self.backoff_until) = (server.clone(), Instant::now());
        }
        self.table = routing_table(&state, self.table.as_ref());
        let dns = &inventory.dns_challenges;
        let desired = self.table.as_ref().map(|table| desired_certificates(table, dns));
        let mut desired = desired.unwrap_or_default();
        let port_error = gateway(&state).and_then(port_error).filter(|_| is_ordering);
        desired.retain(|desired| desired.blocker(dns, port_error.as_deref()).is_none());
        let context = PassContext {
            inventory,
            applied_index: gateway_applied_index(&state, &self.manager.applied_indexes()),
            server,
            now: self.clock.now_s(),
            state,
        };
        let renewals = self.renewals.clone();
        let attempts = self
            .attempts
            .get_or_insert_with(|| rate_limit::recover_attempts(&context.inventory, &desired));
        attempts.retain(|attempt| attempt.is_in_window(context.now));
        let attempts = attempts.clone();
        let steps = plan(&PlanInput {
            now: context.now,
            server: context.server.as_ref().map(|server| server.url.as_str()),
            desired: &desired,
            attempts: &attempts,
            inventory: &context.inventory,
            renewals: &renewals,
            applied_index: context.applied_index,
        });
        let is_busy = steps
            .iter()
            .any(|step| !matches!(step, Step::QueryRenewal { .. }));
        let max_delay = if steps.is_empty() {
            IDLE_INTERVAL
        } else {
            RENEWAL_QUERY_INTERVAL
        };
        for step in steps {
            if let Err(error) = self.execute(&context, step).await {
                tracing::warn!(error = %chain(&error), "a step towards a certificate");
            }
        }
        self.next_delay(&context, is_busy, max_delay)
    }

    /// Forgets the certificates and orders that no longer exist. Users can remove them too.
    fn prune(&mut self, inventory: &Inventory) {
        let certificates: BTreeSet<&SecretOrConfigId> =
            inventory.certificates.iter().map(|stored| &stored.id).collect();
        self.renewals.retain(|id, _| certificates.contains(id));
        let orders: BTreeSet<&SecretOrConfigId> = inventory.orders.iter().map(|order| &order.id).collect();
        self.next_poll.retain(|id, _| orders.contains(id));
        self.propagated.retain(|id| orders.contains(id));
        if let Some(acme) = &mut self.acme {
            acme.retain_orders(|url| inventory.orders.iter().any(|order| order.progress.url == url));
        }
    }

    fn next_delay(&self, context: &PassContext, is_busy: bool, max_delay: Duration) -> Duration {
        let backoff = self.backoff_until.saturating_duration_since(Instant::now());
        if is_busy {
            return backoff.max(BUSY_INTERVAL);
        }
        let orders = context.inventory.orders.iter();
        let next_retry = orders
            .filter_map(|order| u64::try_from(order.progress.next_at - context.now).ok())
            .min();
        next_retry
            .map_or(IDLE_INTERVAL, Duration::from_secs)
            .clamp(BUSY_INTERVAL, max_delay)
    }

    async fn execute(&mut self, context: &PassContext, step: Step<'_>) -> Result<(), StepError> {
        if let Step::Remove { kind, id, reason } = step {
            return Ok(self.store.remove(&context.state, kind, id, reason).await?);
        }
        // Every step except `Remove` needs the ACME server. Skip the step while ordering certificates is
        // turned off, and while backing off after an error of the server.
        let server = match &context.server {
            Some(server) if Instant::now() >= self.backoff_until => server,
            _ => return Ok(()),
        };
        match step {
            Step::Remove { .. } => {}
            Step::Create { names } => {
                let progress = Progress::new(&server.url);
                self.create_order(context, &names, progress).await?;
            }
            Step::Split { order, parts } => {
                for (names, progress) in parts {
                    self.create_order(context, &names, progress).await?;
                }
                let reason = "it was split into smaller orders";
                self.store
                    .remove(&context.state, SecretOrConfigKind::Secret, &order.id, reason)
                    .await?;
            }
            Step::Place {
                order,
                owner,
                replaces,
            } => {
                self.attempts.get_or_insert_default().push(Attempt {
                    at: self.clock.now_s(),
                    owner: owner.to_string(),
                    names: order.names.clone(),
                });
                self.next_poll.remove(&order.id);
                if let Err(error) = self.place_order(context, server, order, replaces).await {
                    self.record_failure(context, order, error).await?;
                }
            }
            Step::Advance { order } => {
                let next_poll = self.next_poll.get(&order.id).copied();
                if next_poll.is_some_and(|due| Instant::now() < due) {
                    return Ok(());
                }
                let advanced = self.advance(context, server, order).await;
                let delay = match &advanced {
                    Ok(delay) => *delay,
                    Err(StepError::Control(_)) => ORDER_POLL_INTERVAL,
                    Err(_) => ORDER_BACKOFF,
                };
                self.next_poll.insert(order.id.clone(), Instant::now() + delay);
                if let Err(error) = advanced {
                    self.record_failure(context, order, error).await?;
                }
            }
            Step::QueryRenewal { secret, certificate } => {
                self.query_renewal(context, server, secret, certificate).await?;
            }
        }
        Ok(())
    }

    async fn create_order(
        &self,
        context: &PassContext,
        names: &Names,
        mut progress: Progress,
    ) -> Result<(), StepError> {
        progress.provider_version = context.inventory.dns_challenges.version(names);
        // rcgen's default is P-384, which makes each handshake much slower.
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem();
        Ok(self.store.create_order(names, key, &progress).await?)
    }

    async fn place_order(
        &mut self,
        context: &PassContext,
        server: &Server,
        order: &Order,
        replaces: Option<&str>,
    ) -> Result<(), StepError> {
        let acme = self.acme(context, server).await?;
        let url = acme.place_order(&order.names, replaces).await?;
        let progress = order.progress.placed(&url, context.now);
        Ok(self.store.save_progress(order, &progress).await?)
    }

    /// Advances a placed order by one step. Returns how long to wait for the next step.
    async fn advance(
        &mut self,
        context: &PassContext,
        server: &Server,
        order: &Order,
    ) -> Result<Duration, StepError> {
        let is_late = context.now - order.progress.tried_at > ORDER_TIMEOUT;
        let url = &order.progress.url;
        let choice = ChallengeChoice {
            dns: &context.inventory.dns_challenges,
            // Attempts alternate between ports 80 and 443, because a firewall may block either.
            by_tls: order.progress.failures % 2 == 1,
        };
        let state = self.acme(context, server).await?.poll_order(url, choice).await;
        let state = match state {
            Err(_) if is_late => return Err(StepError::TimedOut),
            state => state?,
        };
        let responses = &context.inventory.challenge_responses;
        match next_action(&state, responses, context.applied_index) {
            // Abandon a timed-out order only if it is unfinished. A certificate that was issued while no
            // manager was running is still fetched.
            OrderAction::Wait
            | OrderAction::Publish(_)
            | OrderAction::Validate(_)
            | OrderAction::Finalize
                if is_late =>
            {
                return Err(StepError::TimedOut);
            }
            OrderAction::Wait => return Ok(ORDER_POLL_INTERVAL),
            OrderAction::Publish(challenges) => {
                for challenge in challenges {
                    self.store.publish_challenge(&server.url, challenge).await?;
                }
            }
            OrderAction::Validate(challenges) if !self.propagated.contains(&order.id) => {
                return self.await_propagation(context, order, challenges).await;
            }
            OrderAction::Validate(_) => {
                let acme = self.acme(context, server).await?;
                acme.request_validation(url, choice).await?;
                return Ok(ORDER_POLL_INTERVAL);
            }
            OrderAction::Finalize => {
                let mut request = CertificateParams::new(order.names.iter().cloned().collect::<Vec<_>>())?;
                request.distinguished_name = DistinguishedName::new();
                let request = request.serialize_request(&KeyPair::from_pem(&private_key(order))?)?;
                let acme = self.acme(context, server).await?;
                acme.finalize(url, request.der()).await?;
            }
            OrderAction::Fetch => self.fetch(context, server, order).await?,
            OrderAction::Fail(error) => return Err(StepError::OrderFailed(error.clone())),
        }
        Ok(Duration::ZERO)
    }

    /// Publishes the order's TXT records, if it needs any. Marks the order as propagated once the records are
    /// visible. Returns how long to wait for the next step.
    async fn await_propagation(
        &mut self,
        context: &PassContext,
        order: &Order,
        challenges: &[PendingChallenge],
    ) -> Result<Duration, StepError> {
        let readiness = self.dns_solver(&context.inventory).prepare(challenges).await?;
        match readiness {
            Readiness::Ready => {
                self.propagated.insert(order.id.clone());
                Ok(PROPAGATION_DELAY)
            }
            Readiness::Changed => Ok(Duration::ZERO),
            Readiness::Delayed(_, Delay::Wait) => Ok(DNS_POLL_INTERVAL),
            Readiness::Delayed(_, Delay::Report(error)) => {
                let progress = Progress {
                    error,
                    ..order.progress.clone()
                };
                self.store.save_progress(order, &progress).await?;
                Ok(DNS_POLL_INTERVAL)
            }
            Readiness::Delayed(domain, Delay::Fail(text)) => Err(StepError::OrderFailed(OrderFailure {
                text,
                names: Names::from([domain.to_string()]),
            })),
        }
    }

    fn dns_solver<'a>(&'a self, inventory: &'a Inventory) -> DnsSolver<'a> {
        DnsSolver {
            store: &self.store,
            inventory,
            clock: &self.clock,
        }
    }

    /// Downloads and stores the certificate. The next plan then removes the order.
    async fn fetch(
        &mut self,
        context: &PassContext,
        server: &Server,
        order: &Order,
    ) -> Result<(), StepError> {
        let acme = self.acme(context, server).await?;
        let chain = acme.fetch(&order.progress.url).await?;
        let (pem, certificate) = bundle(&chain, &private_key(order))?;
        if !order.names.is_subset(&certificate.names) || self.clock.now_s() >= certificate.not_after {
            return Err(StepError::WrongCertificate);
        }
        self.store
            .save_certificate(&order.names, pem, &server.url)
            .await?;
        tracing::info!(
            names = title(&order.names),
            server = server.url,
            "there is a new certificate"
        );
        Ok(())
    }

    async fn query_renewal(
        &mut self,
        context: &PassContext,
        server: &Server,
        secret: &SecretOrConfigId,
        certificate: &str,
    ) -> Result<(), StepError> {
        let result = match self.acme(context, server).await {
            Ok(acme) => acme.renewal_info(certificate).await,
            Err(error) => {
                // The renewal query is still due after this error. Without a backoff, every reconcile pass
                // would contact the ACME server again.
                self.backoff_until = Instant::now() + SERVER_BACKOFF;
                return Err(error);
            }
        };
        let (window, delay) = match &result {
            Ok(Some((window, delay))) => (Some(*window), *delay),
            Ok(None) | Err(_) => (None, RENEWAL_INFO_RETRY_DELAY),
        };
        // If the server suggested no renewal window this time, keep the previous one.
        let window = window.or_else(|| self.renewals.get(secret)?.window);
        let refresh_at = context.now.saturating_add(delay);
        self.renewals
            .insert(secret.clone(), Renewal { window, refresh_at });
        Ok(result.map(drop)?)
    }

    /// Returns the account with this server, and creates it if there is none.
    async fn acme(&mut self, context: &PassContext, server: &Server) -> Result<&mut Acme, StepError> {
        let acme = match self.acme.take().filter(|acme| acme.server() == server) {
            Some(acme) => acme,
            None => match store::account(&context.state, &server.url) {
                Some(secret) => Acme::open(server, &secret.spec.data, self.clock.clone()).await?,
                None => {
                    let (acme, account) = Acme::register(server, self.clock.clone()).await?;
                    self.store.save_account(server, account).await?;
                    acme
                }
            },
        };
        Ok(self.acme.insert(acme))
    }

    /// Records an order's error. After a temporary error of the ACME server, an order in flight continues and
    /// is polled again later. An error of the manager is returned without being recorded. Any other error
    /// fails the attempt.
    async fn record_failure(
        &mut self,
        context: &PassContext,
        order: &Order,
        error: StepError,
    ) -> Result<(), StepError> {
        if matches!(error, StepError::Control(_)) {
            return Err(error);
        }
        let text = chain(&error);
        let now = self.clock.now_s();
        tracing::warn!(names = title(&order.names), error = text, "order a certificate");
        let mut is_final = true;
        let mut retry_at = None;
        if let StepError::Acme(error) = &error {
            retry_at = error.retry_at();
            is_final = error.is_refusal() || !order.progress.is_in_flight();
            if error.affects_all_orders() {
                self.backoff_until = Instant::now() + SERVER_BACKOFF;
                self.acme = None;
            }
            // No order was placed, so the names keep their attempts.
            if matches!(error, AcmeError::AccountRefused { .. }) {
                is_final = false;
                let attempts = self.attempts.get_or_insert_default();
                attempts.pop_if(|attempt| attempt.names == order.names);
                let requested = u64::try_from(retry_at.unwrap_or(now) - now).unwrap_or(0);
                self.backoff_until += Duration::from_secs(requested).min(MAX_ACCOUNT_BACKOFF);
            }
            if error.is_unknown_account() {
                self.store
                    .remove_account(&context.state, &order.progress.server)
                    .await?;
            }
        }
        let progress = if is_final {
            self.propagated.remove(&order.id);
            let refused = match &error {
                StepError::OrderFailed(refusal) => Some(refusal.names.clone()),
                StepError::Acme(error) if error.is_about_names() => Some(Names::new()),
                _ => None,
            };
            Progress {
                refused,
                ..order.progress.failed(&text, now, retry_at)
            }
        } else {
            Progress {
                error: text,
                ..order.progress.clone()
            }
        };
        Ok(self.store.save_progress(order, &progress).await?)
    }
}

/// Returns the private key for the order's certificate, in PEM.
fn private_key(order: &Order) -> String {
    String::from_utf8_lossy(&order.spec.data).into_owned()
}
