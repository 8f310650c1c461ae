//! Tests the reports about rules that name no service.

use skep_model::*;

use super::allow_list::{create, swarm, try_apply};
use super::world::*;
use crate::network::{policy, unmatched_peers};

fn in_shop(name: &str) -> ServiceSpec {
    let mut spec = service_spec(name, 1);
    spec.labels.insert(STACK_LABEL.to_string(), "shop".to_string());
    spec.task.networks.push(NetworkAttachmentConfig {
        target: "app".into(),
        ..Default::default()
    });
    spec
}

#[test]
fn a_peer_is_reported_until_it_exists() {
    let mut world = swarm();
    let labels = [(ISOLATE_LABEL, "true"), (PROXY_LABEL, "shop_web")];
    let network = Change::CreateNetwork(CreateNetwork {
        id: "app".into(),
        spec: NetworkSpec {
            name: "app".to_string(),
            labels: labels
                .map(|(key, value)| (key.to_string(), value.to_string()))
                .into(),
            ..Default::default()
        },
    });
    assert_eq!(try_apply(&mut world, network), Ok(()));
    let mut db = in_shop("shop_db");
    let rules = "db,web:80,web:443,stack/shop,stack/blog,container/backup";
    db.labels.insert(INGRESS_LABEL.to_string(), rules.to_string());
    let warning = unmatched_peers::warning(&world.state, &db).unwrap();
    assert!(warning.contains("matches stack/blog, web yet"), "{warning}");

    let listed = |world: &World| -> Vec<String> {
        let entries = policy::list(&world.state).into_iter();
        entries
            .map(|entry| Vec::from_iter(entry.unmatched).join(","))
            .collect()
    };
    assert_eq!(try_apply(&mut world, create(db)), Ok(()));
    assert_eq!(listed(&world), ["shop_web", "stack/blog,web"]);
    assert_eq!(try_apply(&mut world, create(in_shop("shop_web"))), Ok(()));
    assert_eq!(listed(&world), ["", "stack/blog"]);
}

#[test]
fn a_host_name_is_not_the_name_of_a_container() {
    let identity = |names: [&str; 2]| {
        let attachment = Attachment {
            id: "attachment".into(),
            names: names.map(String::from).into(),
            ..Default::default()
        };
        policy::container_workload(&attachment).name
    };
    assert_eq!(identity(["backup", "box"]), "backup");
    assert_eq!(identity(["", "backup"]), "attachment");
}
