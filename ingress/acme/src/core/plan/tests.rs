//! Tests ordering, renewal and removal of certificates with random histories. A name must never be in two
//! orders.

use std::sync::Arc;

use proptest::prelude::*;
use skep_model::SecretOrConfigSpec;
use skep_routing::certificate::covers;

use super::*;
use crate::core::dns_challenge::DnsChallenges;
use crate::core::inventory::{ChallengeResponse, IMPORTED};
use crate::core::names::from_title;
use crate::core::renewal::Renewal;

const SERVER: &str = "https://ca.example.com/directory";
const STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/directory";
const DAY: i64 = 24 * 3600;

fn stored(id: &str, names: &str, acme: Option<&str>, from: i64) -> StoredCertificate {
    StoredCertificate {
        id: id.into(),
        name: id.to_string(),
        title: names.to_string(),
        version: 1,
        created_at: from,
        acme: acme.map(str::to_string),
        parsed: Ok(Arc::new(Certificate {
            names: from_title(names),
            not_before: from,
            not_after: from + 90 * DAY,
            id: format!("{id}.1"),
        })),
    }
}

fn order(id: &str, names: &str, url: &str) -> Order {
    Order {
        id: id.into(),
        version: 1,
        spec: SecretOrConfigSpec::default(),
        names: from_title(names),
        progress: Progress {
            url: url.to_string(),
            ..Progress::new(SERVER)
        },
    }
}

/// Each item of `wanted` is a set of names. The stack is the part after the last dot of the set's first name.
fn requests_for(desired: &[&str]) -> Vec<DesiredCertificate> {
    let certificate = |names: &&str| DesiredCertificate {
        names: from_title(names),
        owners: names
            .split(',')
            .take(1)
            .filter_map(|name| name.rsplit('.').next())
            .map(Into::into)
            .collect(),
    };
    desired.iter().map(certificate).collect()
}

/// Returns the planned steps as text.
fn planned(input: &PlanInput<'_>) -> Vec<String> {
    let describe = |step: Step<'_>| match step {
        Step::Remove { id, .. } => format!("remove {id}"),
        Step::Create { names } => format!("create {}", names.into_iter().collect::<Vec<_>>().join(",")),
        Step::Split { order, .. } => format!("split {}", order.id),
        Step::Place { order, replaces, .. } => format!("place {} {}", order.id, replaces.unwrap_or("-")),
        Step::Advance { order } => format!("advance {}", order.id),
        Step::QueryRenewal { secret, .. } => format!("query {secret}"),
    };
    plan(input).into_iter().map(describe).collect()
}

/// Returns the steps that are planned on this day for these sets of names.
fn plan_on_day(day: i64, server: Option<&str>, desired: &[&str], inventory: &Inventory) -> Vec<String> {
    let desired = requests_for(desired);
    let renewal = Renewal {
        window: None,
        refresh_at: i64::MAX,
    };
    let renewals = inventory
        .certificates
        .iter()
        .map(|stored| (stored.id.clone(), renewal));
    planned(&PlanInput {
        now: day * DAY,
        server,
        desired: &desired,
        attempts: &[],
        inventory,
        renewals: &renewals.collect(),
        applied_index: Some(5),
    })
}

#[test]
fn only_missing_names_are_ordered() {
    let mut inventory = Inventory::default();
    let desired = ["a.example.com", "b.example.com,c.example.com"];
    assert_eq!(
        plan_on_day(0, Some(SERVER), &desired, &inventory),
        ["create a.example.com", "create b.example.com,c.example.com"]
    );
    assert!(plan_on_day(0, None, &desired, &inventory).is_empty());
    inventory.certificates = vec![stored("own", "*.example.com", None, 0)];
    assert!(plan_on_day(0, Some(SERVER), &desired, &inventory).is_empty());
    assert_eq!(
        plan_on_day(90, Some(SERVER), &desired, &inventory).len(),
        2,
        "it has expired"
    );
    inventory.certificates = vec![stored("own", "b.example.com", None, 0)];
    assert_eq!(
        plan_on_day(0, Some(SERVER), &desired, &inventory),
        ["create a.example.com", "create c.example.com"]
    );
}

#[test]
fn a_new_dns_provider_ends_the_backoff_of_an_order() {
    let mut failed = order("o", "*.example.com", "");
    failed.progress.provider_version = Some(4);
    failed.progress = failed.progress.failed("wrong token", 0, None);
    // The failure is stored after the new provider.
    failed.version = 7;
    let steps = |provider| {
        let inventory = Inventory {
            orders: vec![failed.clone()],
            dns_challenges: DnsChallenges::for_tests(&[("example.com", 4), provider]),
            ..Inventory::default()
        };
        plan_on_day(0, Some(SERVER), &["*.example.com"], &inventory)
    };
    assert!(steps(("example.com", 4)).is_empty());
    assert!(steps(("example.org", 6)).is_empty());
    assert_eq!(steps(("example.com", 6)), ["remove o", "create *.example.com"]);
}

#[test]
fn a_certificate_is_renewed_and_then_removed() {
    let mut inventory = Inventory {
        certificates: vec![stored("old", "a.example.com", Some(SERVER), 0)],
        ..Inventory::default()
    };
    let desired = ["a.example.com"];
    assert!(plan_on_day(59, Some(SERVER), &desired, &inventory).is_empty());
    assert_eq!(
        plan_on_day(60, Some(SERVER), &desired, &inventory),
        ["create a.example.com"]
    );
    inventory.orders = vec![order("o", "a.example.com", "")];
    assert_eq!(
        plan_on_day(60, Some(SERVER), &desired, &inventory),
        ["place o old.1"]
    );
    inventory.orders = vec![order("o", "a.example.com", "https://ca/1")];
    assert_eq!(plan_on_day(60, Some(SERVER), &desired, &inventory), ["advance o"]);
    // One gateway has not received the new certificate yet.
    inventory
        .certificates
        .push(stored("new", "a.example.com", Some(SERVER), 60 * DAY));
    inventory.certificates[1].version = 6;
    assert_eq!(plan_on_day(60, Some(SERVER), &desired, &inventory), ["remove o"]);
    inventory.certificates[1].version = 5;
    assert_eq!(
        plan_on_day(60, Some(SERVER), &desired, &inventory),
        ["remove o", "remove old"]
    );
}

#[test]
fn unused_certificate_is_kept_until_expiry() {
    let mut inventory = Inventory {
        certificates: vec![stored("c", "a.example.com", Some(SERVER), 0)],
        ..Inventory::default()
    };
    assert!(plan_on_day(89, Some(SERVER), &[], &inventory).is_empty());
    assert_eq!(plan_on_day(90, Some(SERVER), &[], &inventory), ["remove c"]);
    assert_eq!(
        plan_on_day(90, Some(SERVER), &["a.example.com"], &inventory),
        ["create a.example.com"]
    );
    inventory.certificates[0].acme = None;
    assert!(
        plan_on_day(90, Some(SERVER), &[], &inventory).is_empty(),
        "a user's own"
    );
}

#[test]
fn imported_certificates_are_renewed_by_the_swarms_account() {
    let mut inventory = Inventory {
        certificates: vec![stored("c", "a.example.com", Some(IMPORTED), 0)],
        ..Inventory::default()
    };
    assert!(plan_on_day(59, Some(SERVER), &["a.example.com"], &inventory).is_empty());
    inventory.orders = vec![order("o", "a.example.com", "")];
    assert_eq!(
        plan_on_day(60, Some(SERVER), &["a.example.com"], &inventory),
        ["place o -"]
    );
}

#[test]
fn staging_certificates_do_not_replace_production_ones() {
    let mut inventory = Inventory {
        certificates: vec![stored("test", "a.example.com", Some(STAGING), 0)],
        ..Inventory::default()
    };
    assert!(plan_on_day(1, Some(STAGING), &["a.example.com"], &inventory).is_empty());
    assert_eq!(
        plan_on_day(1, Some(SERVER), &["a.example.com"], &inventory),
        ["create a.example.com"]
    );
    inventory
        .certificates
        .push(stored("real", "a.example.com", Some(SERVER), 0));
    assert_eq!(
        plan_on_day(1, Some(SERVER), &["a.example.com"], &inventory),
        ["remove test"]
    );
    assert_eq!(
        plan_on_day(1, Some(STAGING), &["a.example.com"], &inventory),
        ["remove test"]
    );
}

#[test]
fn unneeded_order_is_removed() {
    let mut inventory = Inventory {
        orders: vec![order("o", "a.example.com,b.example.com", "")],
        ..Inventory::default()
    };
    assert_eq!(plan_on_day(0, Some(SERVER), &[], &inventory), ["remove o"]);
    assert_eq!(
        plan_on_day(0, None, &["a.example.com,b.example.com"], &inventory),
        ["remove o"]
    );
    assert_eq!(
        plan_on_day(0, Some(STAGING), &["a.example.com,b.example.com"], &inventory)[0],
        "remove o"
    );
    // The ACME server already has this order, so no second order is placed for `a`.
    inventory.orders = vec![order("o", "a.example.com,b.example.com", "https://ca/1")];
    assert_eq!(
        plan_on_day(0, Some(SERVER), &["a.example.com", "c.example.com"], &inventory),
        ["advance o", "create c.example.com"]
    );
}

#[test]
fn challenge_responses_are_removed_when_order_fails() {
    let mut inventory = Inventory {
        challenge_responses: vec![ChallengeResponse {
            id: "response".into(),
            version: 1,
            domain: "a.example.com".into(),
            authorization: "x.y".into(),
        }],
        ..Inventory::default()
    };
    inventory.orders = vec![order("o", "a.example.com", "https://ca/1")];
    assert_eq!(
        plan_on_day(0, Some(SERVER), &["a.example.com"], &inventory),
        ["advance o"]
    );
    inventory.orders[0].progress = inventory.orders[0].progress.failed("no", 0, None);
    assert_eq!(
        plan_on_day(0, Some(SERVER), &["a.example.com"], &inventory),
        ["remove response"]
    );
}

#[test]
fn initial_orders_are_rate_limited() {
    let names: Vec<String> = (0..300)
        .map(|number| format!("n{number}.stack{number}"))
        .collect();
    let desired: Vec<&str> = names.iter().map(String::as_str).collect();
    let mut swarm = Swarm::default();
    let mut placed = Vec::new();
    for minute in 0..=13 {
        swarm.now = minute * 60;
        placed.push(swarm.settle(&desired, &[]));
    }
    assert_eq!(placed[..13], [[20; 12].as_slice(), &[10]].concat());
    assert_eq!(placed[13], 0, "250 in three hours");
    swarm.now = 3 * 3600;
    assert_eq!(swarm.settle(&desired, &[]), 20);
}

#[test]
fn failing_name_is_split_from_its_order() {
    let desired = ["a.x,b.x,bad.x,c.x"];
    for (hides_failing_name, certified) in [(false, &["a.x,b.x,c.x"][..]), (true, &["a.x,b.x", "c.x"])] {
        let mut swarm = Swarm {
            hides_failing_name,
            ..Swarm::default()
        };
        swarm.settle(&desired, &["bad.x"]);
        assert!(swarm.certified().is_empty(), "the other port is tried first");
        swarm.now = 60;
        swarm.settle(&desired, &["bad.x"]);
        assert_eq!(swarm.certified(), certified);
        assert_eq!(swarm.settle(&desired, &["bad.x"]), 0);
        swarm.now = 61 * DAY;
        swarm.settle(&desired, &["bad.x"]);
        assert_eq!(
            swarm.certified(),
            ["a.x,b.x,c.x"],
            "renewed without the name that fails"
        );
        swarm.now += DAY;
        swarm.settle(&desired, &[]);
        assert_eq!(swarm.certified(), ["a.x,b.x,c.x", "bad.x"]);
    }
}

#[test]
fn failing_stack_does_not_block_others() {
    let names: Vec<String> = (0..500).map(|number| format!("n{number}.bad")).collect();
    let failing: Vec<&str> = names.iter().map(String::as_str).collect();
    for hides_failing_name in [false, true] {
        let mut swarm = Swarm {
            hides_failing_name,
            ..Swarm::default()
        };
        let others: Vec<String> = (0..20).map(|number| format!("n{number}.good")).collect();
        let mut desired = failing.clone();
        for (minute, other) in (0..).zip(&others) {
            swarm.now = minute * 60;
            desired.push(other);
            assert!(swarm.settle(&desired, &failing) <= 20, "minute {minute}");
            assert!(swarm.certified().contains(&other.as_str()), "minute {minute}");
        }
    }
}

#[test]
fn new_leader_resumes_orders() {
    let desired = requests_for(&["a.x,b.x"]);
    let first_pass = |inventory: &Inventory| {
        planned(&PlanInput {
            now: DAY,
            server: Some(SERVER),
            desired: &desired,
            attempts: &[],
            inventory,
            renewals: &Renewals::new(),
            applied_index: Some(5),
        })
    };
    // The server had suggested an early renewal to the last leader.
    let mut inventory = Inventory {
        certificates: vec![stored("old", "a.x,b.x", Some(SERVER), 0)],
        orders: vec![order("o", "a.x,b.x", "https://ca/1")],
        ..Inventory::default()
    };
    inventory.orders[0].version = 2;
    assert_eq!(first_pass(&inventory), ["advance o", "query old"]);
    // The last leader stored only one part of a split order.
    inventory.certificates.clear();
    inventory.orders = vec![order("o", "a.x,b.x", ""), order("part", "a.x", "")];
    assert_eq!(first_pass(&inventory), ["remove o", "place part -", "create b.x"]);
}

/// Simulates both the swarm and the ACME server. Each order takes two steps.
#[derive(Default)]
struct Swarm {
    now: i64,
    inventory: Inventory,
    step_count: usize,
    attempts: Vec<Attempt>,
    /// The server refuses an order with a failing name at once, and does not say which name it means.
    hides_failing_name: bool,
}

impl Swarm {
    /// Plans and executes steps until none is due. Returns the number of orders placed.
    fn settle(&mut self, desired: &[&str], failing: &[&str]) -> usize {
        let desired = requests_for(desired);
        let mut placed = 0;
        for _ in 0..100 {
            let inventory = self.inventory.clone();
            let renewals = Renewals::new();
            let attempts = self.attempts.clone();
            let steps = plan(&PlanInput {
                now: self.now,
                server: Some(SERVER),
                desired: &desired,
                attempts: &attempts,
                inventory: &inventory,
                renewals: &renewals,
                applied_index: Some(u64::MAX),
            });
            let mut is_idle = true;
            for step in steps {
                is_idle &= matches!(step, Step::QueryRenewal { .. });
                placed += usize::from(matches!(step, Step::Place { .. }));
                self.execute(step, failing);
            }
            self.check();
            if is_idle {
                return placed;
            }
        }
        panic!("it does not settle: {:?}", self.inventory);
    }

    fn execute(&mut self, step: Step<'_>, failing: &[&str]) {
        self.step_count += 1;
        let id = format!("{:06}", self.step_count);
        let now = self.now;
        let mut orders = self.inventory.orders.iter_mut();
        let refused = |order: &Order| -> Names {
            let names = order.names.iter();
            names
                .filter(|name| failing.contains(&name.as_str()))
                .cloned()
                .collect()
        };
        match step {
            Step::Remove { id, .. } => {
                self.inventory.orders.retain(|order| order.id != id);
                self.inventory.certificates.retain(|stored| stored.id != id);
            }
            Step::Create { names } => self.inventory.orders.push(Order {
                names,
                progress: Progress::new(SERVER),
                ..order(&id, "", "")
            }),
            Step::Split { order: old, parts } => {
                self.inventory.orders.retain(|order| order.id != old.id);
                for (number, (names, progress)) in parts.into_iter().enumerate() {
                    let new = order(&format!("{id}.{number}"), "", "");
                    self.inventory.orders.push(Order {
                        names,
                        progress,
                        ..new
                    });
                }
            }
            Step::Place { order, owner, .. } => {
                let order = orders.find(|known| known.id == order.id).unwrap();
                self.attempts.push(Attempt {
                    at: now,
                    owner: owner.to_string(),
                    names: order.names.clone(),
                });
                order.progress = match self.hides_failing_name && !refused(order).is_empty() {
                    true => Progress {
                        refused: Some(Names::new()),
                        ..order.progress.failed("no", now, None)
                    },
                    false => order.progress.placed(&id, now),
                };
            }
            Step::Advance { order } => {
                let order = orders.find(|known| known.id == order.id).unwrap();
                if !refused(order).is_empty() {
                    order.progress = Progress {
                        refused: Some(refused(order)),
                        ..order.progress.failed("no", now, None)
                    };
                } else {
                    let names = order.names.iter().cloned().collect::<Vec<_>>().join(",");
                    self.inventory
                        .certificates
                        .push(stored(&id, &names, Some(SERVER), now));
                }
            }
            Step::QueryRenewal { .. } => {}
        }
    }

    fn certified(&self) -> Vec<&str> {
        self.inventory
            .certificates
            .iter()
            .map(|stored| stored.title.as_str())
            .collect()
    }

    fn check(&self) {
        let names: Vec<&String> = self
            .inventory
            .orders
            .iter()
            .flat_map(|order| &order.names)
            .collect();
        let different: BTreeSet<&&String> = names.iter().collect();
        assert_eq!(
            names.len(),
            different.len(),
            "a name is in two orders: {:?}",
            self.inventory.orders
        );
    }
}

const LETTERS: [&str; 6] = ["a.x", "b.x", "c.x", "a.y", "b.y", "c.y"];

/// Generates disjoint sets of names.
fn name_sets() -> impl Strategy<Value = Vec<String>> {
    let assignments = prop::collection::vec(0usize..4, LETTERS.len());
    assignments.prop_map(|assignments| {
        let set = |desired| {
            let names = LETTERS
                .iter()
                .zip(&assignments)
                .filter(|(_, assignment)| **assignment == desired);
            names.map(|(name, _)| *name).collect::<Vec<_>>().join(",")
        };
        (1..4).map(set).filter(|names| !names.is_empty()).collect()
    })
}

proptest! {
    /// With any changes of services and any failing names, no name is in two orders at once, and every
    /// obtainable certificate is issued.
    #[test]
    fn all_desired_certificates_are_eventually_issued(rounds in prop::collection::vec((name_sets(), 0usize..8, 1i64..100), 1..12)) {
        let mut swarm = Swarm::default();
        for (desired, failing, days) in rounds {
            swarm.now += days * DAY;
            let failing: Vec<&str> = LETTERS.get(failing).copied().into_iter().collect();
            let desired: Vec<&str> = desired.iter().map(String::as_str).collect();
            swarm.settle(&desired, &failing);
            for names in desired.iter().filter(|names| !names.split(',').any(|name| failing.contains(&name))) {
                for name in names.split(',') {
                    let is_there = |stored: &StoredCertificate| {
                        let certificate = stored.parsed.as_deref().unwrap();
                        covers(&certificate.names, name) && certificate.not_after > swarm.now
                    };
                    let waits = swarm.inventory.orders.iter().any(|order| order.names.contains(name));
                    prop_assert!(waits || swarm.inventory.certificates.iter().any(is_there), "{name}: {:?}", swarm.inventory);
                }
            }
        }
    }
}
