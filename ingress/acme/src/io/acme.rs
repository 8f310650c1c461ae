//! The ACME client (RFC 8555) for servers such as Let's Encrypt. It handles accounts, orders, challenges
//! (http-01, tls-alpn-01 and dns-01) and renewal times (RFC 9773). Errors quote the server's message. Each
//! call is one step of an order, and `core/order_action.rs` chooses the next step.

use std::collections::{BTreeMap, BTreeSet};

use instant_acme::{
    Account, AccountCredentials, AuthorizationStatus, CertificateIdentifier, Challenge, ChallengeType,
    Identifier, NewAccount, NewOrder, Order, OrderStatus, Problem,
};
use skep_http_client::HttpError;
use skep_manager::Clock;
use skep_routing::certificate::Names;

use super::http::Http;
use crate::core::dns_challenge::DnsChallenges;
use crate::core::order_action::{OrderFailure, OrderState, PendingChallenge};
use crate::core::settings::Server;

#[derive(Debug, thiserror::Error)]
pub enum AcmeError {
    #[error("{text}")]
    Refused {
        /// The last segment of the problem type, such as `rateLimited` (RFC 8555, 6.7).
        kind: String,
        status: Option<u16>,
        text: String,
        /// The earliest retry time that the server requested, in Unix seconds.
        retry_at: Option<i64>,
    },
    /// The server refused to create an account, for example because of its mail address.
    #[error("the ACME server refuses the account: {text}")]
    AccountRefused { text: String, retry_at: Option<i64> },
    /// The request failed without an ACME problem document.
    #[error("{operation} at {server}")]
    Failed {
        operation: &'static str,
        server: String,
        source: instant_acme::Error,
    },
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("read the stored account with the ACME server")]
    Account(#[source] serde_json::Error),
}

impl AcmeError {
    fn has_kind(&self, kinds: &[&str]) -> bool {
        matches!(self, AcmeError::Refused { kind, .. } if kinds.contains(&kind.as_str()))
    }

    /// Whether the account does not exist at the server.
    pub fn is_unknown_account(&self) -> bool {
        self.has_kind(&["accountDoesNotExist"])
    }

    /// Whether the error concerns the server or the account, so that any other order would fail too. Rate
    /// limits and internal errors do not count, because a single name can cause them.
    pub fn affects_all_orders(&self) -> bool {
        !matches!(self, AcmeError::Refused { .. }) || self.is_unknown_account()
    }

    /// Whether the server may accept the order without some of its names.
    pub fn is_about_names(&self) -> bool {
        self.is_refusal() && !self.affects_all_orders()
    }

    /// Whether the server refused the request, which ends the order. Let's Encrypt responds with 404 while a new
    /// order or certificate has not reached all its replicas.
    pub fn is_refusal(&self) -> bool {
        matches!(self, AcmeError::Refused { status, .. } if *status != Some(404))
            && !self.has_kind(&["rateLimited", "serverInternal", "conflict"])
    }

    /// Whether the error may be caused by the order's field `replaces`, which names the certificate to renew.
    /// A timeout or a network error does not count: the order may have been placed, and a retry without the
    /// field would place it twice.
    fn may_be_about_replaces(&self) -> bool {
        match self {
            AcmeError::Refused { .. } => !self.has_kind(&["rateLimited"]) && !self.is_unknown_account(),
            AcmeError::Failed { source, .. } => match source {
                instant_acme::Error::Unsupported(_) => true,
                // The server ignored the field `replaces`. `instant_acme` then discards the order, and
                // reports that only as text.
                instant_acme::Error::Other(error) => error.to_string().starts_with("replaces field mismatch"),
                _ => false,
            },
            AcmeError::AccountRefused { .. } | AcmeError::Http(_) | AcmeError::Account(_) => false,
        }
    }

    pub fn retry_at(&self) -> Option<i64> {
        match self {
            AcmeError::Refused { retry_at, .. } | AcmeError::AccountRefused { retry_at, .. } => *retry_at,
            _ => None,
        }
    }
}

/// Chooses the challenge for each name of an order.
#[derive(Clone, Copy)]
pub struct ChallengeChoice<'a> {
    /// The names in these domains use dns-01, and nothing else.
    pub dns: &'a DnsChallenges,
    /// Whether the other names prefer tls-alpn-01 to http-01.
    pub by_tls: bool,
}

impl ChallengeChoice<'_> {
    /// Returns the preferred challenge type among those that the server offers. The error names the
    /// acceptable types.
    fn choose(self, domain: &str, offered: &[Challenge]) -> Result<ChallengeType, &'static str> {
        let is_offered = |kind: &ChallengeType| offered.iter().any(|challenge| challenge.r#type == *kind);
        if self.dns.find(domain).is_some() {
            return Some(ChallengeType::Dns01).filter(is_offered).ok_or("dns-01");
        }
        let mut kinds = [ChallengeType::Http01, ChallengeType::TlsAlpn01];
        if self.by_tls {
            kinds.reverse();
        }
        kinds.into_iter().find(is_offered).ok_or("http-01 or tls-alpn-01")
    }
}

/// An account with an ACME server.
pub struct Acme {
    server: Server,
    account: Account,
    http: Http,
    /// The open orders, by URL. Without this cache, each call would first request a nonce.
    orders: BTreeMap<String, Order>,
    /// URLs of the orders for which validation has been requested.
    validating: BTreeSet<String>,
}

impl Acme {
    /// Creates an account. Also returns the credentials for [`Acme::open`]: JSON with the account's key.
    ///
    /// # Errors
    /// If the server cannot be reached, or refuses.
    pub async fn register(server: &Server, clock: Clock) -> Result<(Acme, String), AcmeError> {
        let http = Http::new(&server.url, server.roots.as_deref(), clock)?;
        let contact = format!("mailto:{}", server.email);
        let contact = [contact.as_str()];
        let account = NewAccount {
            contact: if server.email.is_empty() { &[] } else { &contact },
            // Setting skep.gateway.acme means agreeing to the server's terms, as docs/guides/https.md says.
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let builder = Account::builder_with_http(Box::new(http.clone()));
        let created = builder.create(&account, server.url.clone(), None).await;
        let (account, credentials) = match created.map_err(error_mapper("create an account", server, &http)) {
            Err(AcmeError::Refused { text, retry_at, .. }) => {
                Err(AcmeError::AccountRefused { text, retry_at })
            }
            created => created,
        }?;
        let stored = serde_json::to_string(&credentials).map_err(AcmeError::Account)?;
        Ok((Acme::new(server, account, http), stored))
    }

    /// Opens an existing account from its stored credentials.
    ///
    /// # Errors
    /// If the server cannot be reached, or the stored credentials are corrupt.
    pub async fn open(server: &Server, stored: &[u8], clock: Clock) -> Result<Acme, AcmeError> {
        let http = Http::new(&server.url, server.roots.as_deref(), clock)?;
        let credentials: AccountCredentials = serde_json::from_slice(stored).map_err(AcmeError::Account)?;
        let builder = Account::builder_with_http(Box::new(http.clone()));
        let account = builder.from_credentials(credentials).await;
        let account = account.map_err(error_mapper("open the account", server, &http))?;
        Ok(Acme::new(server, account, http))
    }

    fn new(server: &Server, account: Account, http: Http) -> Acme {
        Acme {
            server: server.clone(),
            account,
            http,
            orders: BTreeMap::new(),
            validating: BTreeSet::new(),
        }
    }

    pub fn server(&self) -> &Server {
        &self.server
    }

    fn error_mapper(&self, operation: &'static str) -> impl Fn(instant_acme::Error) -> AcmeError + use<> {
        error_mapper(operation, &self.server, &self.http)
    }

    /// Places an order, and returns its URL. `replaces` is the id of the certificate that the order renews.
    ///
    /// # Errors
    /// If the server cannot be reached, or refuses.
    pub async fn place_order(&mut self, names: &Names, replaces: Option<&str>) -> Result<String, AcmeError> {
        let identifiers: Vec<Identifier> = names.iter().cloned().map(Identifier::Dns).collect();
        let mut order = NewOrder::new(&identifiers);
        if let Some((key, serial)) = replaces.and_then(|id| id.split_once('.')) {
            order = order.replaces(CertificateIdentifier {
                authority_key_identifier: key.into(),
                serial: serial.into(),
            });
        }
        let failed = self.error_mapper("order a certificate");
        let mut placed = self.account.new_order(&order).await.map_err(&failed);
        // Retry without `replaces`. Not every server supports that field (ARI), and no server lets a
        // certificate be replaced twice.
        if replaces.is_some() && placed.as_ref().is_err_and(AcmeError::may_be_about_replaces) {
            let plain = NewOrder::new(&identifiers);
            placed = self.account.new_order(&plain).await.map_err(&failed);
        }
        let order = placed?;
        let url = order.url().to_string();
        self.orders.insert(url.clone(), order);
        Ok(url)
    }

    async fn order(&mut self, url: &str) -> Result<&mut Order, AcmeError> {
        let failed = self.error_mapper("poll an order");
        let order = match self.orders.remove(url) {
            Some(mut order) => {
                order.refresh().await.map_err(&failed)?;
                order
            }
            None => self.account.order(url.to_string()).await.map_err(&failed)?,
        };
        Ok(self.orders.entry(url.to_string()).or_insert(order))
    }

    /// Fetches an order's status.
    ///
    /// # Errors
    /// If the server cannot be reached, or refuses.
    pub async fn poll_order(
        &mut self,
        url: &str,
        choice: ChallengeChoice<'_>,
    ) -> Result<OrderState, AcmeError> {
        let failed = self.error_mapper("poll an authorization");
        let order = self.order(url).await?;
        match order.state().status {
            OrderStatus::Ready => return Ok(OrderState::Ready),
            OrderStatus::Processing => return Ok(OrderState::Processing),
            OrderStatus::Valid => return Ok(OrderState::Issued),
            OrderStatus::Pending | OrderStatus::Invalid => {}
        }
        let is_invalid = order.state().status == OrderStatus::Invalid;
        let mut error = order.state().error.as_ref().map(problem_text);
        let mut challenges = Vec::new();
        let mut names = Names::new();
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization.map_err(&failed)?;
            let domain = authorization.identifier().to_string();
            let refused = authorization
                .challenges
                .iter()
                .find_map(|challenge| challenge.error.as_ref());
            if let Some(problem) = refused {
                error = Some(format!("{domain}: {}", problem_text(problem)));
                names.insert(domain.clone());
            }
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let kind = match choice.choose(&domain, &authorization.challenges) {
                Ok(kind) => kind,
                Err(kinds) => {
                    return Ok(OrderState::Failed(OrderFailure {
                        text: format!("{domain}: the server does not offer the challenge {kinds}"),
                        names: Names::from([domain]),
                    }));
                }
            };
            let is_dns = kind == ChallengeType::Dns01;
            if let Some(challenge) = authorization.challenge(kind) {
                let key = challenge.key_authorization();
                challenges.push(PendingChallenge {
                    domain,
                    authorization: key.as_str().to_string(),
                    dns_value: is_dns.then(|| key.dns_value()),
                });
            }
        }
        if is_invalid {
            let text = error.unwrap_or_else(|| "the server gives no reason".to_string());
            return Ok(OrderState::Failed(OrderFailure { text, names }));
        }
        Ok(OrderState::Pending(challenges))
    }

    /// Asks the server to validate the order's challenges. Repeated calls do nothing.
    ///
    /// # Errors
    /// If the server cannot be reached, or refuses.
    pub async fn request_validation(
        &mut self,
        url: &str,
        choice: ChallengeChoice<'_>,
    ) -> Result<(), AcmeError> {
        if self.validating.contains(url) {
            return Ok(());
        }
        let failed = self.error_mapper("request validation");
        let order = self.order(url).await?;
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization.map_err(&failed)?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let domain = authorization.identifier().to_string();
            let kind = choice.choose(&domain, &authorization.challenges).ok();
            if let Some(mut challenge) = kind.and_then(|kind| authorization.challenge(kind)) {
                let result = challenge.set_ready().await.map_err(&failed);
                // A previous leader may have started the validation already. The next poll of the order shows
                // the result.
                if let Err(error) = result
                    && !error.has_kind(&["malformed", "conflict"])
                {
                    return Err(error);
                }
            }
        }
        self.validating.insert(url.to_string());
        Ok(())
    }

    /// Finalizes the order. `request` is a CSR in DER.
    ///
    /// # Errors
    /// If the server cannot be reached, or refuses.
    pub async fn finalize(&mut self, url: &str, request: &[u8]) -> Result<(), AcmeError> {
        let failed = self.error_mapper("finish an order");
        self.order(url).await?.finalize_csr(request).await.map_err(failed)
    }

    /// Downloads the certificate chain in PEM. The order must be [`OrderState::Issued`].
    ///
    /// # Errors
    /// If the server cannot be reached, or refuses.
    pub async fn fetch(&mut self, url: &str) -> Result<String, AcmeError> {
        let failed = self.error_mapper("fetch a certificate");
        let chain = self.order(url).await?.certificate().await;
        let missing = || instant_acme::Error::Str("the certificate");
        chain.and_then(|chain| chain.ok_or_else(missing)).map_err(failed)
    }

    /// Drops the cached state of the orders that have ended. `is_open` takes an order's URL.
    pub fn retain_orders(&mut self, is_open: impl Fn(&str) -> bool) {
        self.orders.retain(|url, _| is_open(url));
        self.validating.retain(|url| is_open(url));
    }

    /// The server's suggested renewal window for a certificate, and the seconds until it should be queried
    /// again. Returns `None` if the server does not support ARI.
    ///
    /// # Errors
    /// If the server cannot be reached, or refuses.
    pub async fn renewal_info(&self, certificate: &str) -> Result<Option<((i64, i64), i64)>, AcmeError> {
        let (key, serial) = certificate.split_once('.').unwrap_or_default();
        let id = CertificateIdentifier {
            authority_key_identifier: key.into(),
            serial: serial.into(),
        };
        match self.account.renewal_info(&id).await {
            Ok((info, retry_after)) => {
                let window = &info.suggested_window;
                let window = (window.start.unix_timestamp(), window.end.unix_timestamp());
                let retry_after_s = i64::try_from(retry_after.as_secs()).unwrap_or(i64::MAX);
                Ok(Some((window, retry_after_s)))
            }
            Err(instant_acme::Error::Unsupported(_)) => Ok(None),
            Err(error) => Err(self.error_mapper("query when to renew a certificate")(error)),
        }
    }
}

fn error_mapper(
    operation: &'static str,
    server: &Server,
    http: &Http,
) -> impl Fn(instant_acme::Error) -> AcmeError + use<> {
    let server = server.url.clone();
    let http = http.clone();
    move |error| match error {
        instant_acme::Error::Api(problem) => AcmeError::Refused {
            kind: problem
                .r#type
                .as_deref()
                .and_then(|kind| kind.rsplit(':').next())
                .unwrap_or_default()
                .to_string(),
            status: problem.status,
            text: problem_text(&problem),
            retry_at: http.retry_at(),
        },
        source => AcmeError::Failed {
            operation,
            server: server.clone(),
            source,
        },
    }
}

/// The server's error message, including its subproblems.
fn problem_text(problem: &Problem) -> String {
    let detail = problem.detail.as_ref().or(problem.r#type.as_ref());
    let mut text = detail.cloned().unwrap_or_else(|| "no reason given".to_string());
    for subproblem in &problem.subproblems {
        text.push_str(&format!("; {subproblem}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use bytes::Bytes;
    use hyper::{Request, Response};
    use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
    use rcgen::{CertificateParams, KeyPair};
    use serde_json::{Value, json};

    use super::*;

    const URL: &str = "https://acme.test/directory";

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Fault {
        NoRenewalInfo,
        IgnoresReplaces,
        /// The first order is refused with this problem type.
        Refuses(&'static str),
        /// The response to the first order is lost.
        TimesOut,
    }

    struct FakeServer {
        fault: Fault,
        orders: Arc<AtomicUsize>,
    }

    impl HttpClient for FakeServer {
        fn request(
            &self,
            request: Request<BodyWrapper<Bytes>>,
        ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
            let (status, body): (u16, Value) = if request.uri().path() == "/order" {
                let is_first = self.orders.fetch_add(1, Ordering::Relaxed) == 0;
                match self.fault {
                    Fault::TimesOut if is_first => {
                        return Box::pin(std::future::ready(Err(Error::Other("timed out".into()))));
                    }
                    Fault::Refuses(kind) if is_first => (403, json!({"type": kind})),
                    _ => (
                        201,
                        json!({"status": "pending", "authorizations": [], "finalize": URL}),
                    ),
                }
            } else {
                let directory = json!({
                    "newNonce": URL,
                    "newAccount": URL,
                    "newOrder": "https://acme.test/order",
                    "renewalInfo": (self.fault != Fault::NoRenewalInfo).then_some(URL),
                });
                (200, directory)
            };
            let response = Response::builder()
                .status(status)
                .header("replay-nonce", "nonce")
                .header("location", "https://acme.test/order/1")
                .body(body.to_string())
                .unwrap();
            Box::pin(std::future::ready(Ok(BytesResponse::from(response))))
        }
    }

    async fn open(fake: FakeServer) -> Acme {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let root = CertificateParams::new(["acme.test".to_string()]).unwrap();
        let server = Server {
            url: URL.to_string(),
            email: String::new(),
            roots: Some(root.self_signed(&key).unwrap().pem().into()),
        };
        let key = URL_SAFE_NO_PAD.encode(key.serialize_der());
        let stored = json!({"id": URL, "key_pkcs8": key, "directory": URL}).to_string();
        let credentials: AccountCredentials = serde_json::from_str(&stored).unwrap();
        let builder = Account::builder_with_http(Box::new(fake));
        let account = builder.from_credentials(credentials).await.unwrap();
        let http = Http::new(URL, server.roots.as_deref(), Clock::default()).unwrap();
        Acme::new(&server, account, http)
    }

    #[test]
    fn transient_errors_do_not_end_an_order() {
        for (kind, status, is_refusal) in [
            ("malformed", 404, false),
            ("conflict", 409, false),
            ("malformed", 400, true),
            ("rejectedIdentifier", 400, true),
        ] {
            let error = AcmeError::Refused {
                kind: kind.to_string(),
                status: Some(status),
                text: String::new(),
                retry_at: None,
            };
            assert_eq!(error.is_refusal(), is_refusal, "{kind} {status}");
        }
    }

    #[tokio::test]
    async fn order_is_retried_only_if_replaces_may_be_the_cause() {
        let names = Names::from(["a.example.com".to_string()]);
        for (fault, is_placed, requests) in [
            (Fault::NoRenewalInfo, true, 1),
            (Fault::IgnoresReplaces, true, 2),
            (Fault::Refuses("alreadyReplaced"), true, 2),
            (Fault::Refuses("rateLimited"), false, 1),
            (Fault::Refuses("accountDoesNotExist"), false, 1),
            (Fault::TimesOut, false, 1),
        ] {
            let orders = Arc::new(AtomicUsize::new(0));
            let fake = FakeServer {
                fault,
                orders: Arc::clone(&orders),
            };
            let mut acme = open(fake).await;
            let placed = acme.place_order(&names, Some("key.serial")).await;
            assert_eq!(placed.is_ok(), is_placed, "{fault:?}: {placed:?}");
            assert_eq!(orders.load(Ordering::Relaxed), requests, "{fault:?}");
        }
    }
}
