//! Tests network policy on a real cluster: isolation, ingress and egress rules, audit mode, and the ways
//! around them through published ports, the gateway, the ingress network and DNS.

mod gateway;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::client::Reply;
use skep_tests::flows::FlowStream;
use skep_tests::network::{CLIENT_ADDRESS, OUTSIDE_ADDRESS};
use skep_tests::suite::{Test, gate, slow};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::until;

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    gate(
        "network_policy_cannot_be_bypassed",
        network_policy_cannot_be_bypassed,
    ),
    slow(
        "policy_applies_to_the_gateway",
        gateway::policy_applies_to_the_gateway,
    ),
];

const NETWORK: &str = "shared";
const SITE: &str = "http://shop.policy.test/";
/// The database's published port, which only the test's client may use.
const DB_PORT: u16 = 8310;
const WEB_HOST_PORT: u16 = 8311;
const BLOG_PORT: u16 = 8312;
const WEB_PORT: u16 = 8313;
/// The port of a server on the test's client.
const OUTSIDE_PORT: &str = "8400";
/// A public address that the third node gets besides its advertised one.
const SECOND_ADDRESS: &str = "198.51.100.33";

/// Two stacks and a proxy on one network. The database is on the second node, and the rest on the first.
struct Stacks<'a> {
    fixture: &'a Fixture,
    web: TaskContainer,
    db: TaskContainer,
    blog: TaskContainer,
    proxy: TaskContainer,
    flows: FlowStream,
}

fn network_policy_cannot_be_bypassed(fixture: &Fixture) -> Result<()> {
    let result = Stacks::create(fixture).and_then(|stacks| {
        stacks.check_isolation().context("isolation")?;
        stacks.check_ingress_rules().context("ingress rules")?;
        stacks.check_egress_rules().context("egress rules")?;
        stacks.check_second_address().context("a node's second address")?;
        stacks.check_without_agent().context("without an agent")?;
        stacks.check_errors()
    });
    let removed = swarm::remove(&fixture.cluster, &["shop_web", "shop_db", "blog_web", "edge"]);
    let removed = removed.and_then(|()| fixture.docker(&["network", "rm", NETWORK]).map(drop));
    result.and(removed)
}

impl<'a> Stacks<'a> {
    fn create(fixture: &'a Fixture) -> Result<Self> {
        fixture.docker(&["network", "create", "--driver", "overlay", NETWORK])?;
        let shop = "--label com.docker.stack.namespace=shop";
        let route =
            "--label skep.http.routers.policy.rule=Host(`shop.policy.test`) --label skep.http.port=80";
        let services = [
            (
                "shop_web",
                1,
                format!("{shop} {route} -p {WEB_PORT}:80 -p mode=host,published={WEB_HOST_PORT},target=80"),
            ),
            (
                "shop_db",
                2,
                format!("{shop} -p {DB_PORT}:80 --label skep.ingress.allow={CLIENT_ADDRESS}"),
            ),
            (
                "blog_web",
                1,
                format!("--label com.docker.stack.namespace=blog --cap-add NET_ADMIN -p {BLOG_PORT}:80"),
            ),
            ("edge", 1, String::new()),
        ];
        for (name, node, options) in &services {
            let line = format!(
                "service create --quiet --detach --name {name} --network {NETWORK} --constraint node.hostname==node{node} {options} skep-test"
            );
            fixture.docker(&Vec::from_iter(line.split_whitespace()))?;
        }
        let task = |name| {
            swarm::wait_for_replicas(fixture.node(1), name, "1/1", DEFAULT_TIMEOUT)?;
            swarm::containers(&fixture.cluster, name)?
                .pop()
                .context("no task")
        };
        Ok(Self {
            fixture,
            web: task("shop_web")?,
            db: task("shop_db")?,
            blog: task("blog_web")?,
            proxy: task("edge")?,
            flows: FlowStream::start(fixture.node(3), &[])?,
        })
    }

    /// Runs `skep`, and waits until all nodes have applied the change.
    fn skep(&self, line: &str) -> Result<String> {
        let output = self.fixture.node(1).skep(&Vec::from_iter(line.split(' ')))?;
        self.fixture.node(1).wait_until_all_applied()?;
        Ok(output)
    }

    fn set_label(&self, service: &str, label: &str) -> Result<()> {
        self.fixture.docker(&[
            "service",
            "update",
            "--quiet",
            "--detach",
            "--label-add",
            label,
            service,
        ])?;
        self.fixture.node(1).wait_until_all_applied()
    }

    /// Sends one request, and returns its error. The error is empty on success.
    fn get(&self, from: &TaskContainer, target: &str) -> Result<String> {
        Ok(self.request(from, target)?.error)
    }

    fn request(&self, from: &TaskContainer, target: &str) -> Result<Reply> {
        self.fixture.request(from.node, &from.id, target, &[])
    }

    fn assert_allowed(&self, from: &TaskContainer, target: &str) -> Result<()> {
        let error = self.get(from, target)?;
        ensure!(error.is_empty(), "{} to {target}: {error}", from.short_name());
        Ok(())
    }

    fn assert_refused(&self, from: &TaskContainer, target: &str) -> Result<()> {
        let error = self.get(from, target)?;
        ensure!(
            error == "refused",
            "{} to {target} is not refused: {error:?}",
            from.short_name()
        );
        Ok(())
    }

    fn resolves(&self, from: &TaskContainer, name: &str) -> Result<bool> {
        // A forwarded query gets SERVFAIL while no outside name server runs.
        let is_negative = |error: &str| error.contains("NXDOMAIN") || error.contains("answer code 2");
        match swarm::resolve(self.fixture.node(from.node), &from.id, name) {
            Ok(addresses) => Ok(!addresses.is_empty()),
            Err(error) if is_negative(&format!("{error:#}")) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Repeats an action until `skep flows` shows a flow with these values.
    fn wait_for_flow<T>(&self, wanted: &[(&str, &str)], action: impl Fn() -> Result<T>) -> Result<()> {
        let found = until(&format!("{wanted:?}"), DEFAULT_TIMEOUT, || {
            action()?;
            self.flows.find(wanted)
        });
        found.map(drop)
    }

    fn db_vip(&self) -> Result<String> {
        Ok(swarm::virtual_ip(self.fixture.node(1), "shop_db", NETWORK)?.to_string())
    }

    fn published(&self, node: usize, port: u16) -> String {
        format!("{}:{port}", self.fixture.node(node).address())
    }

    /// The address of a task in the network, or in the ingress network.
    fn address(&self, task: &TaskContainer, network: &str) -> Result<String> {
        let format = format!(r#"{{{{(index .NetworkSettings.Networks "{network}").IPAddress}}}}"#);
        let address = self
            .fixture
            .node(task.node)
            .docker_ok(&["inspect", "--format", &format, &task.id])?;
        Ok(address.trim().to_string())
    }

    fn check_isolation(&self) -> Result<()> {
        let Self {
            web, db, blog, proxy, ..
        } = self;
        let ways = [
            self.db_vip()?,
            self.address(db, NETWORK)?,
            self.published(1, DB_PORT),
            self.published(2, DB_PORT),
        ];
        self.skep(&format!("net isolate on {NETWORK} --audit --proxy edge"))?;
        ways.iter().try_for_each(|way| self.assert_allowed(blog, way))?;
        self.assert_refused(blog, &self.address(web, "ingress")?)?;
        let rule = ("/rule", "skep.network.isolate of shared");
        self.wait_for_flow(&[rule, ("/dropped", ""), ("/to/service", "shop_db")], || {
            self.get(blog, "shop_db")
        })?;

        let output = self.skep(&format!("net isolate on {NETWORK}"))?;
        ensure!(output.contains("the gateway and edge"), "{output}");
        ways.iter().try_for_each(|way| self.assert_refused(blog, way))?;
        self.wait_for_flow(&[rule, ("/dropped", "isolated")], || self.get(blog, &ways[0]))?;
        ensure!(
            !self.resolves(blog, "shop_db")? && !self.resolves(blog, "tasks.shop_db")?,
            "names are visible"
        );
        for name in ["shop_db", "tasks.shop_db"] {
            let refused = [
                rule,
                ("/dropped", "isolated"),
                ("/protocol", "dns"),
                ("/to/name", name),
            ];
            self.wait_for_flow(&refused, || self.resolves(blog, name))?;
        }
        self.assert_allowed(web, "shop_db")?;
        self.assert_allowed(proxy, "shop_db")?;
        self.assert_refused(blog, &self.address(proxy, NETWORK)?)?;
        self.assert_published_ports_see(blog, "198.18.")?;
        self.fixture.wait_for(SITE, 200)?;
        self.assert_client_reaches(2, DB_PORT)?;

        self.skep(&format!("net isolate off {NETWORK}"))?;
        ways.iter().try_for_each(|way| self.assert_allowed(blog, way))?;
        let node = self.fixture.node(blog.node).address();
        self.assert_published_ports_see(blog, &node.to_string())?;
        self.skep(&format!("net isolate on {NETWORK}")).map(drop)
    }

    /// Checks the start of the client address that a published port sees, through the container's own node
    /// and through another. The gateway is behind such ports, and applies its allow lists to that address.
    fn assert_published_ports_see(&self, from: &TaskContainer, prefix: &str) -> Result<()> {
        for node in [from.node, 3] {
            let seen = self
                .request(from, &self.published(node, WEB_PORT))?
                .server_info()?
                .client;
            ensure!(
                seen.starts_with(prefix),
                "through node {node}, the client is {seen}"
            );
        }
        Ok(())
    }

    fn assert_client_reaches(&self, node: usize, port: u16) -> Result<()> {
        let replies = self
            .fixture
            .cluster
            .client
            .get(&format!("http://{}/", self.published(node, port)), 1)?;
        ensure!(replies.iter().all(|reply| reply.ok), "port {port}: {replies:?}");
        Ok(())
    }

    fn check_ingress_rules(&self) -> Result<()> {
        let Self { web, db, blog, .. } = self;
        self.set_label("shop_db", "skep.network.from=blog_web:80")?;
        self.assert_allowed(blog, "shop_db")?;
        self.assert_refused(web, "shop_db")?;

        self.set_label("shop_db", "skep.network.from=web:80/tcp")?;
        self.skep(&format!("net isolate off {NETWORK}"))?;
        self.assert_allowed(web, "shop_db")?;
        self.assert_allowed(db, "blog_web")?;
        self.assert_refused(blog, "shop_db")?;
        self.assert_refused(blog, &self.published(3, DB_PORT))?;
        self.wait_for_flow(&[("/rule", "skep.network.from of shop_db")], || {
            self.get(blog, "shop_db")
        })?;
        let listed = self.skep("net policy ls")?;
        ensure!(
            listed.contains("web:80/tcp") && !listed.contains(NETWORK),
            "{listed}"
        );
        Ok(())
    }

    fn check_egress_rules(&self) -> Result<()> {
        let web = &self.web;
        let outside = &self.fixture.cluster.client;
        let table = format!("api.policy.test {OUTSIDE_ADDRESS} other.policy.test {CLIENT_ADDRESS}");
        let _dns = outside.start(&["names", &table, "--listen", &OUTSIDE_ADDRESS.to_string()])?;
        let _server = outside.start(&["serve", "--port", OUTSIDE_PORT])?;
        let public = format!("{OUTSIDE_ADDRESS}:{OUTSIDE_PORT}");
        let private = format!("{CLIENT_ADDRESS}:{OUTSIDE_PORT}");
        let by_name = format!("api.policy.test:{OUTSIDE_PORT}");
        until("the outside server", DEFAULT_TIMEOUT, || {
            self.assert_allowed(web, &by_name).map(Some)
        })?;
        self.check_suggestion(&by_name)?;

        // The first label allows the address that the task has resolved before.
        self.set_label("shop_web", &format!("skep.network.egress={by_name}"))?;
        self.assert_allowed(web, &public)?;

        self.set_label("shop_web", "skep.network.egress=none")?;
        let gateways = swarm::containers(&self.fixture.cluster, "skep-gateway")?;
        let gateway = self.address(gateways.first().context("no gateway")?, NETWORK)?;
        let by_ingress = self.address(&self.blog, "ingress")?;
        for target in [
            &public,
            &private,
            &gateway,
            &by_ingress,
            &self.published(1, BLOG_PORT),
        ] {
            self.assert_refused(web, target)?;
        }
        let denied = [
            ("/protocol", "dns"),
            ("/to/name", "api.policy.test"),
            ("/rule", "skep.network.egress of shop_web"),
        ];
        self.wait_for_flow(&denied, || self.resolves(web, "api.policy.test"))?;
        // The label closes nothing else.
        self.assert_allowed(web, "shop_db")?;
        self.fixture.wait_for(SITE, 200)?;
        self.assert_client_reaches(2, WEB_PORT)?;
        self.assert_client_reaches(1, WEB_HOST_PORT)?;
        self.assert_allowed(&self.proxy, &self.published(1, WEB_HOST_PORT))?;

        self.set_label("shop_web", &format!("skep.network.egress={by_name}"))?;
        self.assert_refused(web, &private)?;
        self.assert_allowed(web, &by_name)?;
        ensure!(!self.resolves(web, "other.policy.test")?, "another name resolves");

        self.set_label("shop_web", "skep.network.egress=internet")?;
        self.assert_allowed(web, &public)?;
        self.assert_refused(web, &format!("other.policy.test:{OUTSIDE_PORT}"))
    }

    /// A node's second address must not lead around the rules. `shop_web` has the egress rule `internet`.
    fn check_second_address(&self) -> Result<()> {
        let [own, other] = [1, 3].map(|number| self.fixture.node(number));
        let gateway = other.address().to_string();
        own.exec(&["ip", "route", "add", SECOND_ADDRESS, "via", &gateway])?
            .ok()?;
        other
            .exec(&["ip", "address", "add", SECOND_ADDRESS, "dev", "lo"])?
            .ok()?;
        let checked = self.assert_second_address_is_a_node();
        other
            .exec(&["ip", "address", "del", SECOND_ADDRESS, "dev", "lo"])?
            .ok()?;
        own.exec(&["ip", "route", "del", SECOND_ADDRESS])?.ok()?;
        checked
    }

    fn assert_second_address_is_a_node(&self) -> Result<()> {
        let open = format!("{SECOND_ADDRESS}:{BLOG_PORT}");
        until("the refusal of the second address", DEFAULT_TIMEOUT, || {
            self.assert_allowed(&self.proxy, &open)?;
            self.assert_refused(&self.web, &open).map(Some)
        })?;
        // A container without rules appears as its node, which the database's allow list admits.
        self.assert_refused(&self.blog, &format!("{SECOND_ADDRESS}:{DB_PORT}"))?;
        self.set_label("shop_web", &format!("skep.network.egress={SECOND_ADDRESS}"))?;
        let seen = self.request(&self.web, &open)?.server_info()?.client;
        ensure!(seen.starts_with("198.18."), "the client is {seen}");
        Ok(())
    }

    fn check_suggestion(&self, by_name: &str) -> Result<()> {
        let expected = [
            format!("skep.network.egress: \"{by_name}/tcp"),
            // The database's label is enforced, and must remain so.
            "skep.network.from: \"web:80/tcp\"".to_string(),
            "skep.network.audit: \"egress\"".to_string(),
        ];
        let found = until("the suggested labels", DEFAULT_TIMEOUT, || {
            let output = std::thread::scope(|scope| {
                let suggest =
                    scope.spawn(|| self.fixture.node(1).skep(&["flows", "--suggest", "--for", "3s"]));
                while !suggest.is_finished() {
                    self.assert_allowed(&self.web, by_name)?;
                    self.assert_allowed(&self.web, "shop_db")?;
                }
                suggest
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })?;
            ensure!(expected.iter().all(|label| output.contains(label)), "{output}");
            Ok(Some(()))
        });
        found.map(drop)
    }

    fn check_without_agent(&self) -> Result<()> {
        let db = self.address(&self.db, NETWORK)?;
        self.fixture.node(1).stop_agent(Signal::SIGKILL)?;
        let checked = self
            .assert_refused(&self.blog, &db)
            .and_then(|()| self.assert_allowed(&self.web, &db));
        self.fixture.node(1).start_agent()?;
        self.fixture.wait_until_settled()?;
        checked
    }

    fn check_errors(&self) -> Result<()> {
        let create = "service create --detach --name refused --label";
        for (line, expected) in [
            (
                format!("{create} skep.network.egress=none --network host skep-test"),
                "on the network host",
            ),
            (
                format!("{create} skep.network.from=web skep-test"),
                "on no overlay network",
            ),
            (
                format!("{create} skep.network.egress=internt --network {NETWORK} skep-test"),
                "'internt' is not",
            ),
        ] {
            let error = self
                .fixture
                .node(2)
                .docker(&Vec::from_iter(line.split(' ')))?
                .refused()?;
            ensure!(error.contains(expected), "{line}: {error}");
        }
        let error = self
            .fixture
            .node(2)
            .skep_output(&["net", "isolate", "on", NETWORK, "--proxy", "egde"])?
            .refused()?;
        ensure!(error.contains("egde not found"), "{error}");
        Ok(())
    }
}
