//! Cases with fixed data for old data, terminal escapes, long names, and the questions before a change.

import assert from "node:assert/strict";
import { LONGEST, SERVICES, checkPages, checkStacks, pagesOf } from "./long_names.mjs";
import { writeLine } from "./server.mjs";
import { AT, route, swarm } from "./swarm.mjs";

async function silence({ manager, page, open }) {
  manager.state.can_change = true;
  await open("/view/services/shop_db");
  await page.locator("tr.runs time").getByText("3 h").waitFor();
  manager.state.at += 3600_000;
  await page.locator("tr.runs time").getByText("4 h").waitFor();
  manager.isSilent = true;
  await page.getByText("The connection is lost").waitFor();
  await page.getByRole("button", { name: "Replace tasks", disabled: true }).waitFor();
  manager.isSilent = false;
  await page.getByText("The connection is lost").waitFor({ state: "detached" });
}

async function escapes({ manager, page, open }) {
  await open("/view/services/shop_web");
  await page.getByText("node fra-2 is not available").waitFor();
  const lines = [
    "\x1b[38:2::255:0:0mplain\x1b[m",
    "\x1b]0;a title\x07plain",
    "\x1b]8;;https://example.com\x1b\\plain\x1b]8;;\x1b\\",
    "\x1b[>4;2m\x1b[2 q\x1b[?2004hplain\x1b[200~",
    "\x1b7\x1b=\x1b(Bpl\x07ain\x1b8\x1bc\r",
    "\x1bPq#0\x1b\\\x9b1mplain\x1b[3",
  ];
  for (const line of [...lines, "the\tend"]) writeLine(manager.log, "t0.2", AT, line);
  await page.getByText("the end").waitFor({ state: "attached" });
  const shown = await page.locator(".lines .text").allTextContents();
  assert.deepEqual(shown.slice(-lines.length - 1), [...lines.map(() => "plain"), "the\tend"]);
}

/** A log can end while the swarm's stream goes on. */
async function logResumes({ manager, page, open }) {
  await open("/view/services/shop_web");
  await page.getByText("node fra-2 is not available").waitFor();
  manager.log.end();
  await page.getByText("node fra-2 is not available").nth(1).waitFor({ state: "attached" });
  assert.equal(await page.getByText("GET /products/81").count(), 1);
}

async function longNames({ manager, page, open, folder }) {
  const nodes = [1, 2, 3].map((number) => `customer-portal-production-frankfurt-worker-node-0${number}`);
  const settings = {
    image: "registry.example.com/customer-portal/notification-worker:2026.11.30-4f2a9c1",
    update: { state: "paused", done: 0, total: 2, started_at: AT },
    routes: [route("Host(`notifications.customer-portal.example.com`) && PathPrefix(`/mail`)"), route("Host(`a.example.com`", "closed", "`)` is missing")],
    ports: [{ published: 8025, target: 80, protocol: "tcp", mode: "ingress" }],
  };
  const services = SERVICES.map(([, name], at) => [name, 1 + (at % 3), name === LONGEST ? settings : {}]);
  const alone = ["a", "b"].map((end) => [`${"a-service-without-a-stack-".repeat(3).slice(0, 62)}${end}`, 1]);
  manager.show(swarm(nodes, [...services, ...alone], { can_change: true }), [{ from: "", to: LONGEST, bytes: 9000, dropped: 4, reason: "no_backend" }]);
  Object.assign(manager.volumes.volumes[1], { name: `${LONGEST}-spool`, node: nodes[0], services: [LONGEST] });
  await checkStacks(page, open);
  await checkPages(page, open, pagesOf(nodes[0]), `${folder}/long`);
}

async function similarNames({ manager, page, open }) {
  manager.show(swarm(["node1"], [["shop_web", 1], ["web", 1, { stack: "shop" }], ["shop_db", 1]]));
  await open("/view/services");
  await page.getByRole("link", { name: "shop_db" }).waitFor();
  assert.deepEqual(await page.locator("tbody th").allInnerTexts(), ["db", "shop_web", "web"]);
}

async function dropsWithoutService({ manager, page, open }) {
  manager.show(manager.state, [{ from: "", to: "", bytes: 0, dropped: 3, reason: "flow_table_full" }]);
  await open();
  const finding = page.locator(".findings li", { hasText: "Packets of no service are dropped: flow_table_full" });
  assert.equal(await finding.locator("code").textContent(), "skep flows --verdict dropped");
}

async function questions({ manager, page, open }) {
  manager.show(swarm(["node1"], [["db", 1, { stops_on_update: true }]], { can_change: true }));
  await open("/view/services/db");
  await page.getByRole("button", { name: "Update image" }).click();
  await page.getByLabel("Image").fill("example/app:2");
  await page.getByLabel("Image").press("Enter");
  await page.getByRole("dialog").getByText("It is down until the new ones run").waitFor();
  await page.keyboard.press("Enter");
  await page.getByRole("dialog").waitFor({ state: "detached" });
  assert.deepEqual(manager.changes, []);
  await page.getByLabel("Image").press("Enter");
  await page.getByRole("button", { name: "Update the service" }).click();
  await page.getByRole("button", { name: "Update image" }).waitFor();
  assert.deepEqual(manager.changes, [{ version: 7, change: { image: "example/app:2" } }]);
}

export const truth = [
  ["long_names_are_readable", longNames],
  ["a_silent_manager_is_noticed", silence],
  ["terminal_escapes_are_removed", escapes],
  ["an_ended_log_is_resumed", logResumes],
  ["similar_names_look_different", similarNames],
  ["drops_without_a_service_have_a_valid_command", dropsWithoutService],
  ["it_asks_before_a_service_stops", questions],
];
