//! Tests ordering, renewal and removal of certificates with random histories. A name must never be in two
//! orders.

use std::sync::Arc;

use proptest::prelude::*;
use skep_model::PayloadSpec;

use super::*;
use crate::core::dns_challenge::DnsChallenges;
use crate::core::inventory::{ChallengeResponse, IMPORTED};
use crate::core::names::{covers, from_title};
use crate::core::renewal::Renewal;

const SERVER: &str = "https://ca.example.com/directory";
const STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/directory";
const DAY: i64 = 24 * 3600;

fn stored(id: &str, names: &str, acme: Option<&str>, from: i64) -> StoredCertificate {
    StoredCertificate {
        id: id.to_string(),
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
        id: id.to_string(),
        version: 1,
        spec: PayloadSpec::default(),
        names: from_title(names),
        progress: Progress {
            url: url.to_string(),
            ..Progress::new(SERVER)
        },
    }
}

/// Each item of `wanted` is a set of names. The stack is the part after the last dot of the set's first name.
fn requests_for(wanted: &[&str]) -> Vec<DesiredCertificate> {
    let wish = |names: &&str| DesiredCertificate {
        names: from_title(names),
        owners: names
            .split(',')
            .take(1)
            .filter_map(|name| name.rsplit('.').next())
            .map(Into::into)
            .collect(),
    };
    wanted.iter().map(wish).collect()
}

/// Returns the planned steps as text.
fn planned(scene: &PlanInput<'_>) -> Vec<String> {
    let word = |step: Step<'_>| match step {
        Step::Remove { id, .. } => format!("remove {id}"),
        Step::Begin { names } => format!("begin {}", names.into_iter().collect::<Vec<_>>().join(",")),
        Step::Split { order, .. } => format!("split {}", order.id),
        Step::Place { order, replaces, .. } => format!("place {} {}", order.id, replaces.unwrap_or("-")),
        Step::Advance { order } => format!("advance {}", order.id),
        Step::QueryRenewal { secret, .. } => format!("ask {secret}"),
    };
    plan(scene).into_iter().map(word).collect()
}

/// Returns the steps that are planned on this day for these sets of names.
fn plan_on_day(day: i64, server: Option<&str>, wanted: &[&str], stock: &Inventory) -> Vec<String> {
    let wanted = requests_for(wanted);
    let renewal = Renewal {
        window: None,
        refresh_at: i64::MAX,
    };
    let asked = stock
        .certificates
        .iter()
        .map(|stored| (stored.id.clone(), renewal));
    planned(&PlanInput {
        now: day * DAY,
        server,
        desired: &wanted,
        attempts: &[],
        inventory: stock,
        renewals: &asked.collect(),
        applied_index: Some(5),
    })
}

#[test]
fn only_missing_names_are_ordered() {
    let mut stock = Inventory::default();
    let wanted = ["a.example.com", "b.example.com,c.example.com"];
    assert_eq!(
        plan_on_day(0, Some(SERVER), &wanted, &stock),
        ["begin a.example.com", "begin b.example.com,c.example.com"]
    );
    assert!(plan_on_day(0, None, &wanted, &stock).is_empty());
    stock.certificates = vec![stored("own", "*.example.com", None, 0)];
    assert!(plan_on_day(0, Some(SERVER), &wanted, &stock).is_empty());
    assert_eq!(
        plan_on_day(90, Some(SERVER), &wanted, &stock).len(),
        2,
        "it has expired"
    );
    stock.certificates = vec![stored("own", "b.example.com", None, 0)];
    assert_eq!(
        plan_on_day(0, Some(SERVER), &wanted, &stock),
        ["begin a.example.com", "begin c.example.com"]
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
    assert_eq!(steps(("example.com", 6)), ["remove o", "begin *.example.com"]);
}

#[test]
fn a_certificate_is_renewed_and_then_removed() {
    let mut stock = Inventory {
        certificates: vec![stored("old", "a.example.com", Some(SERVER), 0)],
        ..Inventory::default()
    };
    let wanted = ["a.example.com"];
    assert!(plan_on_day(59, Some(SERVER), &wanted, &stock).is_empty());
    assert_eq!(
        plan_on_day(60, Some(SERVER), &wanted, &stock),
        ["begin a.example.com"]
    );
    stock.orders = vec![order("o", "a.example.com", "")];
    assert_eq!(plan_on_day(60, Some(SERVER), &wanted, &stock), ["place o old.1"]);
    stock.orders = vec![order("o", "a.example.com", "https://ca/1")];
    assert_eq!(plan_on_day(60, Some(SERVER), &wanted, &stock), ["advance o"]);
    // One gateway has not received the new certificate yet.
    stock
        .certificates
        .push(stored("new", "a.example.com", Some(SERVER), 60 * DAY));
    stock.certificates[1].version = 6;
    assert_eq!(plan_on_day(60, Some(SERVER), &wanted, &stock), ["remove o"]);
    stock.certificates[1].version = 5;
    assert_eq!(
        plan_on_day(60, Some(SERVER), &wanted, &stock),
        ["remove o", "remove old"]
    );
}

#[test]
fn a_certificate_stays_while_its_stack_is_away() {
    let mut stock = Inventory {
        certificates: vec![stored("c", "a.example.com", Some(SERVER), 0)],
        ..Inventory::default()
    };
    assert!(plan_on_day(89, Some(SERVER), &[], &stock).is_empty());
    assert_eq!(plan_on_day(90, Some(SERVER), &[], &stock), ["remove c"]);
    assert_eq!(
        plan_on_day(90, Some(SERVER), &["a.example.com"], &stock),
        ["begin a.example.com"]
    );
    stock.certificates[0].acme = None;
    assert!(
        plan_on_day(90, Some(SERVER), &[], &stock).is_empty(),
        "a user's own"
    );
}

#[test]
fn imported_certificates_are_renewed_by_the_swarms_account() {
    let mut stock = Inventory {
        certificates: vec![stored("c", "a.example.com", Some(IMPORTED), 0)],
        ..Inventory::default()
    };
    assert!(plan_on_day(59, Some(SERVER), &["a.example.com"], &stock).is_empty());
    stock.orders = vec![order("o", "a.example.com", "")];
    assert_eq!(
        plan_on_day(60, Some(SERVER), &["a.example.com"], &stock),
        ["place o -"]
    );
}

#[test]
fn certificates_for_tests_take_nobodys_place() {
    let mut stock = Inventory {
        certificates: vec![stored("test", "a.example.com", Some(STAGING), 0)],
        ..Inventory::default()
    };
    assert!(plan_on_day(1, Some(STAGING), &["a.example.com"], &stock).is_empty());
    assert_eq!(
        plan_on_day(1, Some(SERVER), &["a.example.com"], &stock),
        ["begin a.example.com"]
    );
    stock
        .certificates
        .push(stored("real", "a.example.com", Some(SERVER), 0));
    assert_eq!(
        plan_on_day(1, Some(SERVER), &["a.example.com"], &stock),
        ["remove test"]
    );
    assert_eq!(
        plan_on_day(1, Some(STAGING), &["a.example.com"], &stock),
        ["remove test"]
    );
}

#[test]
fn an_order_ends_with_the_wish_for_it() {
    let mut stock = Inventory {
        orders: vec![order("o", "a.example.com,b.example.com", "")],
        ..Inventory::default()
    };
    assert_eq!(plan_on_day(0, Some(SERVER), &[], &stock), ["remove o"]);
    assert_eq!(
        plan_on_day(0, None, &["a.example.com,b.example.com"], &stock),
        ["remove o"]
    );
    assert_eq!(
        plan_on_day(0, Some(STAGING), &["a.example.com,b.example.com"], &stock)[0],
        "remove o"
    );
    // The ACME server already has this order, so no second order is placed for `a`.
    stock.orders = vec![order("o", "a.example.com,b.example.com", "https://ca/1")];
    assert_eq!(
        plan_on_day(0, Some(SERVER), &["a.example.com", "c.example.com"], &stock),
        ["advance o", "begin c.example.com"]
    );
}

#[test]
fn answers_go_with_their_order() {
    let mut stock = Inventory {
        challenge_responses: vec![ChallengeResponse {
            id: "answer".into(),
            version: 1,
            domain: "a.example.com".into(),
            authorization: "x.y".into(),
        }],
        ..Inventory::default()
    };
    stock.orders = vec![order("o", "a.example.com", "https://ca/1")];
    assert_eq!(
        plan_on_day(0, Some(SERVER), &["a.example.com"], &stock),
        ["advance o"]
    );
    stock.orders[0].progress = stock.orders[0].progress.failed("no", 0, None);
    assert_eq!(
        plan_on_day(0, Some(SERVER), &["a.example.com"], &stock),
        ["remove answer"]
    );
}

#[test]
fn a_first_start_with_many_names_is_spread() {
    let names: Vec<String> = (0..300)
        .map(|number| format!("n{number}.stack{number}"))
        .collect();
    let wanted: Vec<&str> = names.iter().map(String::as_str).collect();
    let mut swarm = Swarm::default();
    let mut begun = Vec::new();
    for minute in 0..=13 {
        swarm.now = minute * 60;
        begun.push(swarm.settle(&wanted, &[]));
    }
    assert_eq!(begun[..13], [[20; 12].as_slice(), &[10]].concat());
    assert_eq!(begun[13], 0, "250 in three hours");
    swarm.now = 3 * 3600;
    assert_eq!(swarm.settle(&wanted, &[]), 20);
}

#[test]
fn a_name_that_fails_waits_alone() {
    let wanted = ["a.x,b.x,bad.x,c.x"];
    for (is_curt, certified) in [(false, &["a.x,b.x,c.x"][..]), (true, &["a.x,b.x", "c.x"])] {
        let mut swarm = Swarm {
            is_curt,
            ..Swarm::default()
        };
        swarm.settle(&wanted, &["bad.x"]);
        assert!(swarm.certified().is_empty(), "the other port is tried first");
        swarm.now = 60;
        swarm.settle(&wanted, &["bad.x"]);
        assert_eq!(swarm.certified(), certified);
        assert_eq!(swarm.settle(&wanted, &["bad.x"]), 0);
        swarm.now = 61 * DAY;
        swarm.settle(&wanted, &["bad.x"]);
        assert_eq!(
            swarm.certified(),
            ["a.x,b.x,c.x"],
            "renewed without the name that fails"
        );
        swarm.now += DAY;
        swarm.settle(&wanted, &[]);
        assert_eq!(swarm.certified(), ["a.x,b.x,c.x", "bad.x"]);
    }
}

#[test]
fn a_stack_whose_names_fail_holds_up_no_other() {
    let names: Vec<String> = (0..500).map(|number| format!("n{number}.bad")).collect();
    let failing: Vec<&str> = names.iter().map(String::as_str).collect();
    for is_curt in [false, true] {
        let mut swarm = Swarm {
            is_curt,
            ..Swarm::default()
        };
        let others: Vec<String> = (0..20).map(|number| format!("n{number}.good")).collect();
        let mut wanted = failing.clone();
        for (minute, other) in (0..).zip(&others) {
            swarm.now = minute * 60;
            wanted.push(other);
            assert!(swarm.settle(&wanted, &failing) <= 20, "minute {minute}");
            assert!(swarm.certified().contains(&other.as_str()), "minute {minute}");
        }
    }
}

#[test]
fn a_new_leader_goes_on_where_the_last_one_stopped() {
    let wanted = requests_for(&["a.x,b.x"]);
    let first_pass = |stock: &Inventory| {
        planned(&PlanInput {
            now: DAY,
            server: Some(SERVER),
            desired: &wanted,
            attempts: &[],
            inventory: stock,
            renewals: &Renewals::new(),
            applied_index: Some(5),
        })
    };
    // The server had asked the last leader for an early renewal.
    let mut stock = Inventory {
        certificates: vec![stored("old", "a.x,b.x", Some(SERVER), 0)],
        orders: vec![order("o", "a.x,b.x", "https://ca/1")],
        ..Inventory::default()
    };
    stock.orders[0].version = 2;
    assert_eq!(first_pass(&stock), ["advance o", "ask old"]);
    // The last leader stored only one part of a split order.
    stock.certificates.clear();
    stock.orders = vec![order("o", "a.x,b.x", ""), order("part", "a.x", "")];
    assert_eq!(first_pass(&stock), ["remove o", "place part -", "begin b.x"]);
}

/// Simulates both the swarm and the ACME server. Each order takes two steps.
#[derive(Default)]
struct Swarm {
    now: i64,
    stock: Inventory,
    made: usize,
    tries: Vec<Attempt>,
    /// The server refuses an order with a failing name at once, and does not say which name it means.
    is_curt: bool,
}

impl Swarm {
    /// Plans and executes steps until none is due. Returns the number of orders placed.
    fn settle(&mut self, wanted: &[&str], failing: &[&str]) -> usize {
        let wanted = requests_for(wanted);
        let mut placed = 0;
        for _ in 0..100 {
            let stock = self.stock.clone();
            let renewals = Renewals::new();
            let tries = self.tries.clone();
            let steps = plan(&PlanInput {
                now: self.now,
                server: Some(SERVER),
                desired: &wanted,
                attempts: &tries,
                inventory: &stock,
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
        panic!("it does not settle: {:?}", self.stock);
    }

    fn execute(&mut self, step: Step<'_>, failing: &[&str]) {
        self.made += 1;
        let id = format!("{:06}", self.made);
        let now = self.now;
        let mut orders = self.stock.orders.iter_mut();
        let refused = |order: &Order| -> Names {
            let names = order.names.iter();
            names
                .filter(|name| failing.contains(&name.as_str()))
                .cloned()
                .collect()
        };
        match step {
            Step::Remove { id, .. } => {
                self.stock.orders.retain(|order| order.id != id);
                self.stock.certificates.retain(|stored| stored.id != id);
            }
            Step::Begin { names } => self.stock.orders.push(Order {
                names,
                progress: Progress::new(SERVER),
                ..order(&id, "", "")
            }),
            Step::Split { order: old, parts } => {
                self.stock.orders.retain(|order| order.id != old.id);
                for (number, (names, progress)) in parts.into_iter().enumerate() {
                    let new = order(&format!("{id}.{number}"), "", "");
                    self.stock.orders.push(Order {
                        names,
                        progress,
                        ..new
                    });
                }
            }
            Step::Place { order, owner, .. } => {
                let order = orders.find(|known| known.id == order.id).unwrap();
                self.tries.push(Attempt {
                    at: now,
                    owner: owner.to_string(),
                    names: order.names.clone(),
                });
                order.progress = match self.is_curt && !refused(order).is_empty() {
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
                    self.stock
                        .certificates
                        .push(stored(&id, &names, Some(SERVER), now));
                }
            }
            Step::QueryRenewal { .. } => {}
        }
    }

    fn certified(&self) -> Vec<&str> {
        self.stock
            .certificates
            .iter()
            .map(|stored| stored.title.as_str())
            .collect()
    }

    fn check(&self) {
        let names: Vec<&String> = self.stock.orders.iter().flat_map(|order| &order.names).collect();
        let different: BTreeSet<&&String> = names.iter().collect();
        assert_eq!(
            names.len(),
            different.len(),
            "a name is in two orders: {:?}",
            self.stock.orders
        );
    }
}

const LETTERS: [&str; 6] = ["a.x", "b.x", "c.x", "a.y", "b.y", "c.y"];

/// Generates disjoint sets of names.
fn name_sets() -> impl Strategy<Value = Vec<String>> {
    let places = prop::collection::vec(0usize..4, LETTERS.len());
    places.prop_map(|places| {
        let set = |wanted| {
            let names = LETTERS.iter().zip(&places).filter(|(_, place)| **place == wanted);
            names.map(|(name, _)| *name).collect::<Vec<_>>().join(",")
        };
        (1..4).map(set).filter(|names| !names.is_empty()).collect()
    })
}

proptest! {
    /// With any changes of services and any failing names, no name is in two orders at once, and every
    /// obtainable certificate is issued.
    #[test]
    fn all_that_is_wanted_comes(rounds in prop::collection::vec((name_sets(), 0usize..8, 1i64..100), 1..12)) {
        let mut swarm = Swarm::default();
        for (wanted, failing, days) in rounds {
            swarm.now += days * DAY;
            let failing: Vec<&str> = LETTERS.get(failing).copied().into_iter().collect();
            let wanted: Vec<&str> = wanted.iter().map(String::as_str).collect();
            swarm.settle(&wanted, &failing);
            for names in wanted.iter().filter(|names| !names.split(',').any(|name| failing.contains(&name))) {
                for name in names.split(',') {
                    let is_there = |stored: &StoredCertificate| {
                        let certificate = stored.parsed.as_deref().unwrap();
                        covers(&certificate.names, name) && certificate.not_after > swarm.now
                    };
                    let waits = swarm.stock.orders.iter().any(|order| order.names.contains(name));
                    prop_assert!(waits || swarm.stock.certificates.iter().any(is_there), "{name}: {:?}", swarm.stock);
                }
            }
        }
    }
}
