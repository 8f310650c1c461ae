//! Cases for what the dashboard shows about health, requests, stacks, volumes, failed tasks, logs and events.

import assert from "node:assert/strict";
import { writeLine } from "./server.mjs";
import { AT, swarm, task } from "./swarm.mjs";

/** A task of `web.1` that ended some seconds ago. */
const ended = (seconds, more) => ({ ...task("s0", "web.1", "n0"), desired_state: "shutdown", since: AT - seconds * 1000, ...more });

async function restarting({ manager, page, open }) {
  const state = swarm(["node1"], [["web", 1, { running: 0 }]]);
  Object.assign(state.tasks["t0.1"], { state: "ready", desired_state: "ready" });
  state.tasks.old = ended(3, { state: "failed", message: "task: non-zero exit (1)" });
  manager.show(state);
  await open("/view/services/web");
  await page.getByText("0 of 1 running").waitFor();
  await page.getByText("The previous task failed: task: non-zero exit (1)").waitFor();
}

async function cancelled({ manager, page, open }) {
  const state = swarm(["node1", "node2"], [["web", 1], ["skep-gateway", "global"]]);
  state.tasks.joined = { ...state.tasks["t1.2"], state: "pending", desired_state: "shutdown" };
  state.tasks.unplaced = ended(9, { state: "new", node: "" });
  state.tasks.stopping = ended(5, { state: "running" });
  manager.show(state);
  await open();
  await page.getByRole("link", { name: "skep-gateway.node2 is running" }).waitFor();
  const stopping = await page.locator(".cell[data-look=leaves]").evaluateAll((cells) => cells.map((cell) => cell.dataset.key));
  assert.deepEqual(stopping, ["stopping"]);
}

/** A slow node's lines arrive after newer lines of other tasks were drawn. */
async function sortedLog({ manager, page, open }) {
  await open("/view/services/shop_web");
  await page.getByText("node fra-2 is not available").waitFor();
  const lines = page.locator(".lines .text");
  const before = await lines.allTextContents();
  for (const [milliseconds, text] of [
    [1000, "newest"],
    [-59000, "between, first"],
    [-59000, "between, second"],
    [-90000, "oldest"],
  ]) {
    writeLine(manager.log, "t0.2", AT + milliseconds, text);
  }
  await page.locator(".lines").getByText("oldest").waitFor({ state: "attached" });
  assert.deepEqual(await lines.allTextContents(), ["oldest", before[0], "between, first", "between, second", ...before.slice(1), "newest"]);
}

async function failures({ manager, page, open, folder }) {
  const state = swarm(["node1"], [["web", 4], ["other", 1]]);
  Object.assign(state.tasks, {
    rejected: ended(20, { state: "rejected", message: "No such image: none", name: "web.2" }),
    crashed: ended(10, { state: "failed", message: "task: non-zero exit (3)" }),
    stopped: ended(5, { state: "shutdown", name: "web.3" }),
    foreign: ended(5, { state: "failed", service: "s1", name: "other.1" }),
  });
  manager.show(state);
  await open("/view/services/web");
  const items = page.getByRole("region", { name: "Failed tasks" }).getByRole("listitem");
  await items.nth(0).getByText("task: non-zero exit (3)").waitFor();
  const lastTen = Array.from({ length: 10 }, (_, at) => `<b>crashed</b> ${at + 21}`);
  assert.equal(await items.nth(0).locator("pre").textContent(), lastTen.join("\n"));
  await items.nth(1).getByText("No such image: none").waitFor();
  await items.nth(1).getByText("Its log is empty").waitFor();
  assert.equal(await items.count(), 2);
  await page.screenshot({ path: `${folder}/failures.png` });
  manager.change({ tasks: { again: ended(0, { state: "failed", name: "web.4" }) } });
  await items.nth(0).getByText("<b>again</b> 30").waitFor();
}

async function stacks({ manager, page, open }) {
  manager.show(swarm(["node1"], [["shop_web", 2, { running: 1 }], ["alone", 1], ["shop", 1], ["blog_db", 1], ["shop_db", 1]]));
  await open();
  await page.getByRole("link", { name: "Services", exact: true }).click();
  await page.getByRole("heading", { name: "Without a stack" }).waitFor();
  const groups = await page
    .locator("section")
    .evaluateAll((tables) => tables.map((table) => [...table.querySelectorAll("h2, tbody th")].map((cell) => cell.textContent)));
  assert.deepEqual(groups, [["blog", "db"], ["shop", "db", "web"], ["Without a stack", "alone", "shop"]]);
  await page.getByRole("row").filter({ hasText: "1/2" }).getByRole("link", { name: "shop_web" }).click();
  await page.getByText("1 of 2 running").waitFor();
}

async function volumes({ manager, page, open }) {
  await open("/view/volumes");
  await page.getByText("shop_data").waitFor();
  const rows = await page
    .locator("tbody tr")
    .evaluateAll((rows) => rows.map((row) => [...row.cells].map((cell) => cell.innerText.trim().replace(/\s+/g, " "))));
  assert.deepEqual(rows, [
    ["blog_content on ams-2", "blog", "none The last backup failed: access denied", "none no other node fits"],
    ["mail_spool on ams-2, moving to par-1", "mail", "none", "no copy yet on fra-1, every 5 min the disk is full"],
    ["shop_data on ams-1, 3 GiB", "shop_db", "3 h ago", "2 min ago on fra-1, every 5 min"],
    [`${"0f".repeat(32)} on ams-1`, "", "none Not scheduled: no task uses it", "none"],
  ]);
  manager.volumes = { volumes: [], unreachable: ["ams-1", "ams-2"] };
  await page.getByRole("button", { name: "Refresh" }).click();
  await page.getByText("The list is incomplete: no response from ams-1, ams-2").waitFor();
}

async function bookkeeping({ page, open }) {
  await open("/view/events");
  await page.getByText("secret db-password was created").waitFor();
  assert.doesNotMatch(await page.locator(".events").textContent(), /skep-ui|ams-1|started a run|completed a run/);
  await page.locator(".events .wrong").getByText("service report failed a run").waitFor();
}

async function crashLoops({ page, open }) {
  await open("/view/events");
  const wrong = page.locator(".events .wrong");
  await wrong.getByText("service mail is in a crash loop: task: non-zero exit (1)").waitFor();
  await wrong.getByText("service blog moved a task to ams-2, away from its data on par-1").waitFor();
}

async function colours({ manager, page, open, folder }) {
  const healths = ["working", "working", "warning", "error", "unknown"];
  const services = healths.map((health, at) => [`${health}${at}`, 1, { health }]);
  const state = swarm(["node1"], [...services, ["migrate", 1, { running: 0, completed: 1 }]]);
  state.tasks["t5.1"].state = "complete";
  state.swarm.findings = [{ severity: "warning", text: "service warning2 keeps crashing", advice: {} }];
  manager.show(state);
  await open();
  await page.getByText("All 5 tasks running").waitFor();
  await page.getByRole("link", { name: "migrate completed" }).waitFor();
  assert.equal(await page.locator(".count.short").count(), 0);
  // Reads the colour of a cell from the canvas, once the cell is opaque.
  const colourOf = async (service) => {
    const read = (service) => {
      const canvas = document.querySelector(".canvas");
      const [all, cell] = [canvas, document.querySelector(`.cell[data-service=${service}]`)].map((one) => one.getBoundingClientRect());
      const scale = canvas.width / all.width;
      const [x, y] = [cell.left + cell.width / 2 - all.left, cell.bottom - 5 - all.top];
      const [red, green, , alpha] = canvas.getContext("2d").getImageData(x * scale, y * scale, 1, 1).data;
      return alpha === 255 && { red, green };
    };
    return (await page.waitForFunction(read, service)).jsonValue();
  };
  for (const [service, isGreen] of Object.entries({ s0: true, s1: true, s2: false, s3: false })) {
    const { red, green } = await colourOf(service);
    assert.equal(green > red, isGreen, `${service}: ${red}, ${green}`);
  }
  await page.screenshot({ path: `${folder}/colours.png` });
  // A wider font must not push the label below its icon.
  const height = await page.locator(".level").evaluate((label) => {
    label.style.letterSpacing = "4px";
    return label.offsetHeight;
  });
  assert.ok(height < 30, `the label is ${height} pixels high`);
  await open("/view/services/migrate");
  await page.getByText("1 completed").waitFor();
}

async function requests({ manager, page, open, folder, wrong }) {
  const totals = (requests, errors, unanswered = 0) => ({ requests, errors, unanswered });
  const tell = (requests) => manager.tell("load", { requests });
  await page.clock.setFixedTime(AT);
  await open("/view/services/blog");
  await page.getByText("0 requests, 0 errors").waitFor();
  // The totals of a node that was not measured before are old.
  await page.getByText("Memory", { exact: true }).first().waitFor();
  tell({ "late/blog": totals(5000, 70), "n0/blog": totals(10, 0), "n0/shop_web": totals(99, 0) });
  await page.getByText("10 requests, 0 errors").waitFor();
  await page.clock.setFixedTime(AT + 100_000);
  tell({ "late/blog": totals(6000, 70), "n0/blog": null });
  await page.getByText("1,010 requests, 0 errors").waitFor();
  // The totals outlast a lost connection, the restart of an agent, and the end of the axis.
  const resume = manager.disconnect();
  await page.getByText("The connection is lost").waitFor();
  resume();
  await page.getByText("The connection is lost").waitFor({ state: "detached" });
  await page.clock.setFixedTime(AT + 300_000);
  tell({ "late/blog": totals(900, 300), "n0/blog": totals(100, 0, 40) });
  await page.getByText("2,000 requests, 300 errors (5xx), 40 unanswered requests").waitFor();
  assert.deepEqual(await page.locator(".requests .axis span").allTextContents(), ["12:00:00", "12:04:00", "12:08:00"]);
  await page.screenshot({ path: `${folder}/requests.png` });
  await open("/view/services/shop_db");
  await page.getByText("1 of 1 running").waitFor();
  assert.equal(await page.locator(".requests").count(), 0);
  assert.deepEqual(wrong.splice(0).filter((text) => !text.includes("ERR_INCOMPLETE_CHUNKED_ENCODING")), []);
}

async function findingRows({ manager, page, open, folder }) {
  const name = "monitoring_alertmanager";
  const state = swarm(["node1"], [[name, 1, { health: "error", update: { state: "paused", done: 0, total: 1, started_at: AT } }], ["web", 1]]);
  const advice = { explanation: "correct the port or the scheme in the labels of the route, ".repeat(2), command: `docker service logs --tail 20 ${name}` };
  state.swarm.findings = [
    { object: name, severity: "error", text: "no task accepts requests from the gateway, ".repeat(4), advice },
    { object: "web:80/tcp", severity: "warning", text: "replies pass the entry node", advice: {} },
  ];
  const closed = { object: "web:81/tcp", severity: "error", text: "web:81/tcp does not work on node node1", advice: {} };
  state.swarm.effects = [closed, { ...state.swarm.findings[0], object: `${name}:9093/tcp` }];
  manager.show(state);
  await open();
  const row = page.locator(".findings .error");
  await row.waitFor();
  const [text, ...parts] = await row.locator(".what, .advice, .command").evaluateAll((all) => all.map((one) => one.getBoundingClientRect().left));
  assert.ok(parts.every((left) => left >= text), `the text begins at ${text}, and the advice at ${parts}`);
  assert.ok(await page.locator(".name em").evaluate((label) => label.scrollWidth <= label.clientWidth), "the label is cut off");
  await page.screenshot({ path: `${folder}/findings.png` });
  await open(`/view/services/${name}`);
  await page.getByText("The update is paused").waitFor();
  assert.deepEqual(await page.locator(".findings .level").allTextContents(), ["Error"]);
  await open("/view/services/web");
  await page.locator(".findings").getByText("replies pass the entry node").waitFor();
  assert.deepEqual(await page.locator(".findings .level").allTextContents(), ["Warning", "Error"]);
}

export const details = [
  ["findings_are_aligned_and_shown_with_their_service", findingRows],
  ["colour_means_health", colours],
  ["a_routed_service_shows_its_requests", requests, { timezoneId: "UTC" }],
  ["a_restarting_task_is_described", restarting],
  ["a_cancelled_task_is_not_shown", cancelled],
  ["log_lines_are_sorted_by_time", sortedLog],
  ["failed_tasks_show_their_last_lines", failures],
  ["services_are_grouped_by_stack", stacks],
  ["volumes_show_their_copies", volumes],
  ["events_omit_bookkeeping", bookkeeping],
  ["events_include_crash_loops", crashLoops],
];
