//! Carries out the steps from `core/plan.rs`: stores and removes secrets and configs, and calls the ACME server. Sets how often an
//! order is polled, and how long to wait before retrying an unreachable server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use skep_gateway::core::table::Table;
use skep_host::causes::chain;
use skep_manager::{Clock, ControlError, Manager};
use skep_model::PayloadKind;
use skep_orchestrator::gateway::gateway;
use skep_orchestrator::state::ClusterState;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::core::certificate::{Unfit, join};
use crate::core::names::{Names, title};
use crate::core::plan::{Scene, Step, plan};
use crate::core::progress::Progress;
use crate::core::renewal::{Renewal, Renewals};
use crate::core::settings::{Policy, Server, policy};
use crate::core::stand::{Move, PATIENCE, Refusal, followed, next};
use crate::core::stock::{Known, Order, Stock, stock};
use crate::core::turns::{self, Try};
use crate::core::wanted::{table, wanted};
use crate::io::acme::{Acme, AcmeError};
use shelf::Shelf;

mod shelf;

/// The time between two passes while no order is in flight. A state change starts a pass immediately.
const IDLE: Duration = Duration::from_secs(60);
/// The time between two passes while an order is in flight.
const BUSY: Duration = Duration::from_millis(200);
/// How often an order is polled while it waits for the server or a gateway.
const ASK: Duration = Duration::from_secs(1);
/// How long to wait after all nodes have a challenge response, because their gateways receive it slightly later.
const SETTLE: Duration = Duration::from_secs(1);
/// How long a server is not contacted after it has failed.
const QUIET: Duration = Duration::from_secs(60);
/// How long an order is skipped after an error. Longer than [`QUIET`], so that other orders go first afterwards.
const SET_ASIDE: Duration = Duration::from_secs(70);
/// The time between two batches of renewal info queries. A new leader must query every certificate.
const RENEWALS: Duration = Duration::from_secs(5);
/// Seconds until renewal info is requested again, if the server provided none.
const UNANSWERED: i64 = 6 * 3600;

#[derive(Debug, thiserror::Error)]
enum WorkError {
    #[error(transparent)]
    Acme(#[from] AcmeError),
    /// The next pass plans again.
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error("make a key, or a request with it")]
    Key(#[from] rcgen::Error),
    #[error("the ACME server gave a certificate that cannot be used: {0}")]
    Unfit(#[from] Unfit),
    #[error(
        "the ACME server gave a certificate that is for other names, or not valid now: is the clock of the managers right?"
    )]
    Other,
    #[error("the order did not end within {} minutes", PATIENCE / 60)]
    Endless,
    #[error("{}", .0.text)]
    Lost(Refusal),
}

/// The certificate controller. It lives for one term as leader.
pub struct Work {
    manager: Arc<Manager>,
    clock: Clock,
    shelf: Shelf,
    acme: Option<Acme>,
    table: Option<Table>,
    known: Known,
    renewals: Renewals,
    /// The orders that were recently sent to the server. `None` before the first pass.
    tries: Option<Vec<Try>>,
    /// When each order is polled next, by order id.
    due: BTreeMap<String, Instant>,
    /// Ids of the orders whose challenge responses all nodes had at the last poll.
    answered: BTreeSet<String>,
    quiet_until: Instant,
}

/// The inputs of one pass.
struct View {
    state: Arc<ClusterState>,
    stock: Stock,
    server: Option<Server>,
    followed: Option<u64>,
    /// Unix seconds.
    now: i64,
}

impl Work {
    pub fn new(manager: Arc<Manager>, clock: Clock) -> Work {
        Work {
            shelf: Shelf::new(manager.clone()),
            manager,
            clock,
            acme: None,
            table: None,
            known: Known::new(),
            renewals: Renewals::new(),
            tries: None,
            due: BTreeMap::new(),
            answered: BTreeSet::new(),
            quiet_until: Instant::now(),
        }
    }

    pub fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.manager.state()
    }

    /// Takes each step that is possible now. Returns how long to wait for the next pass.
    pub async fn pass(&mut self) -> Duration {
        let state = self.manager.state().borrow().clone();
        let Some(gateway) = gateway(&state) else {
            return IDLE;
        };
        let server = match policy(&state, gateway) {
            Policy::Order(server) => Some(server),
            Policy::Off => None,
            Policy::Hindered(_) => return IDLE,
        };
        self.table = table(&state, self.table.as_ref());
        let wanted = self.table.as_ref().map(wanted).unwrap_or_default();
        let view = View {
            stock: stock(&state, &mut self.known),
            followed: followed(&state, &self.manager.tables()),
            server,
            now: self.clock.now_s(),
            state,
        };
        let renewals = self.renewals.clone();
        let tries = self
            .tries
            .get_or_insert_with(|| turns::recalled(&view.stock, &wanted));
        tries.retain(|tried| tried.counts(view.now));
        let tries = tries.clone();
        let steps = plan(&Scene {
            now: view.now,
            server: view.server.as_ref().map(|server| server.url.as_str()),
            wanted: &wanted,
            tries: &tries,
            stock: &view.stock,
            renewals: &renewals,
            followed: view.followed,
        });
        let is_busy = steps.iter().any(|step| !matches!(step, Step::Ask { .. }));
        let longest = if steps.is_empty() { IDLE } else { RENEWALS };
        for step in steps {
            if let Err(error) = self.take(&view, step).await {
                tracing::warn!(error = %chain(&error), "a step towards a certificate");
            }
        }
        self.pause(&view, is_busy, longest)
    }

    fn pause(&self, view: &View, is_busy: bool, longest: Duration) -> Duration {
        let quiet = self.quiet_until.saturating_duration_since(Instant::now());
        if is_busy {
            return quiet.max(BUSY);
        }
        let next = view
            .stock
            .orders
            .iter()
            .map(|order| order.progress.next_at - view.now);
        let next = next.filter_map(|seconds| u64::try_from(seconds).ok()).min();
        next.map_or(IDLE, Duration::from_secs).clamp(BUSY, longest)
    }

    async fn take(&mut self, view: &View, step: Step<'_>) -> Result<(), WorkError> {
        if let Step::Remove { kind, id, reason } = step {
            self.due.remove(id);
            self.answered.remove(id);
            return Ok(self.shelf.remove(&view.state, kind, id, reason).await?);
        }
        let Some(server) = view
            .server
            .as_ref()
            .filter(|_| Instant::now() >= self.quiet_until)
        else {
            return Ok(());
        };
        match step {
            Step::Remove { .. } => Ok(()),
            Step::Begin { names } => self.begin(&names, &Progress::begun(&server.url)).await,
            Step::Split { order, parts } => {
                for (names, progress) in &parts {
                    self.begin(names, progress).await?;
                }
                let reason = "its names are ordered apart";
                Ok(self
                    .shelf
                    .remove(&view.state, PayloadKind::Secret, &order.id, reason)
                    .await?)
            }
            Step::Place {
                order,
                owner,
                replaces,
            } => {
                self.tries.get_or_insert_default().push(Try {
                    at: self.clock.now_s(),
                    owner: owner.to_string(),
                    names: order.names.clone(),
                });
                self.due.remove(&order.id);
                let placed = self.place(view, server, &order.names, replaces).await;
                match placed {
                    Ok(url) => Ok(self.note(order, &order.progress.placed(&url, view.now)).await?),
                    Err(error) => self.fail(view, order, error).await,
                }
            }
            Step::Advance { order } => {
                if self.due.get(&order.id).is_some_and(|due| Instant::now() < *due) {
                    return Ok(());
                }
                let advanced = self.advance(view, server, order).await;
                let pause = match &advanced {
                    Ok(pause) => *pause,
                    Err(WorkError::Control(_)) => ASK,
                    Err(_) => SET_ASIDE,
                };
                self.due.insert(order.id.clone(), Instant::now() + pause);
                match advanced {
                    Ok(_) => Ok(()),
                    Err(error) => self.fail(view, order, error).await,
                }
            }
            Step::Ask { secret, certificate } => self.ask(view, server, secret, certificate).await,
        }
    }

    async fn begin(&self, names: &Names, progress: &Progress) -> Result<(), WorkError> {
        let key = KeyPair::generate()?.serialize_pem();
        Ok(self.shelf.begin(names, key, progress).await?)
    }

    async fn place(
        &mut self,
        view: &View,
        server: &Server,
        names: &Names,
        replaces: Option<&str>,
    ) -> Result<String, WorkError> {
        let acme = self.acme(view, server).await?;
        Ok(acme.place(names, replaces).await?)
    }

    /// Takes one step of a placed order. Returns how long to wait for the next step.
    async fn advance(&mut self, view: &View, server: &Server, order: &Order) -> Result<Duration, WorkError> {
        let is_late = view.now - order.progress.tried_at > PATIENCE;
        let url = &order.progress.url;
        // Attempts alternate between ports 80 and 443, because a firewall may block either.
        let by_tls = order.progress.failures % 2 == 1;
        let stand = self.acme(view, server).await?.look(url, by_tls).await;
        let stand = match stand {
            Err(_) if is_late => return Err(WorkError::Endless),
            stand => stand?,
        };
        match next(&stand, &view.stock.answers, view.followed) {
            // A certificate that was issued while no manager ran is still fetched.
            Move::Wait | Move::Post(_) | Move::Tell | Move::Finalize if is_late => {
                return Err(WorkError::Endless);
            }
            Move::Wait => return Ok(ASK),
            Move::Post(proofs) => {
                for proof in proofs {
                    self.shelf.answer(&server.url, proof).await?;
                }
            }
            Move::Tell if self.answered.insert(order.id.clone()) => return Ok(SETTLE),
            Move::Tell => {
                self.acme(view, server).await?.tell(url, by_tls).await?;
                return Ok(ASK);
            }
            Move::Finalize => {
                let mut request = CertificateParams::new(order.names.iter().cloned().collect::<Vec<_>>())?;
                request.distinguished_name = DistinguishedName::new();
                let request = request.serialize_request(&KeyPair::from_pem(&key(order))?)?;
                self.acme(view, server)
                    .await?
                    .finalize(url, request.der())
                    .await?;
            }
            Move::Fetch => self.fetch(view, server, order).await?,
            Move::Fail(error) => return Err(WorkError::Lost(error.clone())),
        }
        Ok(Duration::ZERO)
    }

    /// Downloads and stores the certificate. The next plan then removes the order.
    async fn fetch(&mut self, view: &View, server: &Server, order: &Order) -> Result<(), WorkError> {
        let chain = self.acme(view, server).await?.fetch(&order.progress.url).await?;
        let (pem, certificate) = join(&chain, &key(order))?;
        if !order.names.is_subset(&certificate.names) || self.clock.now_s() >= certificate.not_after {
            return Err(WorkError::Other);
        }
        self.shelf.certificate(&order.names, pem, &server.url).await?;
        if let Some(acme) = &mut self.acme {
            acme.forget(&order.progress.url);
        }
        tracing::info!(
            names = title(&order.names),
            server = server.url,
            "there is a new certificate"
        );
        Ok(())
    }

    async fn ask(
        &mut self,
        view: &View,
        server: &Server,
        secret: &str,
        certificate: &str,
    ) -> Result<(), WorkError> {
        let asked = self.acme(view, server).await?.renewal(certificate).await;
        let (window, pause) = match &asked {
            Ok(Some((window, pause))) => (Some(*window), *pause),
            Ok(None) | Err(_) => (None, UNANSWERED),
        };
        // Without a new window, the previous window still counts.
        let window = window.or_else(|| self.renewals.get(secret)?.window);
        let ask_at = view.now.saturating_add(pause);
        self.renewals
            .insert(secret.to_string(), Renewal { window, ask_at });
        Ok(asked.map(drop)?)
    }

    /// Returns the account with this server, and creates it if there is none.
    async fn acme(&mut self, view: &View, server: &Server) -> Result<&mut Acme, WorkError> {
        let acme = match self.acme.take().filter(|acme| acme.server() == server) {
            Some(acme) => acme,
            None => match self.shelf.account(&view.state, server) {
                Some(account) => Acme::open(server, &account, self.clock.clone()).await?,
                None => {
                    let (acme, account) = Acme::register(server, self.clock.clone()).await?;
                    self.shelf.register(server, account).await?;
                    acme
                }
            },
        };
        Ok(self.acme.insert(acme))
    }

    /// Records why an order is stuck. If the server refused the order, it has failed. Otherwise it continues later.
    async fn fail(&mut self, view: &View, order: &Order, error: WorkError) -> Result<(), WorkError> {
        let error = match error {
            WorkError::Control(error) => return Err(error.into()),
            error => error,
        };
        let (text, now) = (chain(&error), self.clock.now_s());
        tracing::warn!(names = title(&order.names), error = text, "order a certificate");
        let (mut is_lost, mut retry_at) = (true, None);
        if let WorkError::Acme(error) = &error {
            retry_at = error.retry_at();
            is_lost = error.is_refusal() || !order.progress.is_under_way();
            if error.is_general() {
                self.quiet_until = Instant::now() + QUIET;
                self.acme = None;
            }
            if error.is_no_account() {
                self.shelf
                    .forget_account(&view.state, &order.progress.server)
                    .await?;
            }
        }
        let progress = if is_lost {
            self.answered.remove(&order.id);
            if let Some(acme) = &mut self.acme {
                acme.forget(&order.progress.url);
            }
            let refused = match &error {
                WorkError::Lost(refusal) => Some(refusal.names.clone()),
                WorkError::Acme(error) if error.is_about_names() => Some(Names::new()),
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
        self.note(order, &progress).await
    }

    async fn note(&self, order: &Order, progress: &Progress) -> Result<(), WorkError> {
        if *progress != order.progress {
            self.shelf.note(order, progress).await?;
        }
        Ok(())
    }
}

/// The key of the order's certificate, in PEM.
fn key(order: &Order) -> String {
    String::from_utf8_lossy(&order.spec.data).into_owned()
}
