//! What the dashboard must do. Each case gets a manager with fixed data, whose swarm it may change, and a page.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFileSync, readdirSync, statSync } from "node:fs";
import { createRequire } from "node:module";
import { fileURLToPath } from "node:url";
import { details } from "./details.mjs";
import { truth } from "./truth.mjs";
import { dies, large, load, swarm, task } from "./swarm.mjs";

const require = createRequire(import.meta.url);
const AXE = readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");
const FILES = fileURLToPath(new URL("../../../agent/dashboard/pages/", import.meta.url));
/** All files together, in bytes. */
const MOST = 300_000;

/** The address of each page, and a text that only it has. */
const PAGES = {
  swarm: ["/", "39 of 40 tasks running"],
  service: ["/view/services/shop_web", "The update is in progress"],
  services: ["/view/services", "Without a stack"],
  nodes: ["/view/nodes", "Fullest disk"],
  node: ["/view/nodes/par-1", "Docker Engine"],
  networks: ["/view/networks", "encrypted"],
  connections: ["/view/connections", "skep.network.from of shop_db"],
  ingress: ["/view/ingress", "held by fra-1"],
  volumes: ["/view/volumes", "shop_data"],
  cron: ["/view/cron", "2026-12-02 03:00 CET"],
  events: ["/view/events", "was scaled from 4 to 6 tasks"],
};
const LOOKS = {
  light: { colorScheme: "light" },
  dark: { colorScheme: "dark", reducedMotion: "reduce" },
  phone: { colorScheme: "light", viewport: { width: 375, height: 750 }, hasTouch: true },
};

/** Rules for people who do not see the page, or not well. */
async function accessible(page) {
  const found = await page.evaluate(`${AXE}; axe.run({ resultTypes: ["violations"] })`);
  const told = found.violations.map(
    (one) => `${one.id}: ${one.help}\n  ${one.nodes.map((node) => `${node.target} ${node.failureSummary}`).join("\n  ")}`,
  );
  assert.deepEqual(told, []);
}

const drawn = Object.entries(LOOKS).map(([look, options]) => [
  `every_page_is_drawn_${look}`,
  async ({ page, open, folder }) => {
    for (const [name, [path, text]] of Object.entries(PAGES)) {
      await open(path);
      await page.getByText(text).first().waitFor();
      // The phone has the same words and colours.
      if (look !== "phone" || name === "swarm") await accessible(page);
      const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
      assert.ok(overflow <= 0, `${name} is ${overflow} pixels too wide`);
      await page.screenshot({ path: `${folder}/${name}-${look}.png`, fullPage: true });
    }
  },
  options,
]);

async function readme({ page, open, folder }) {
  await open();
  await page.locator(".cell").first().waitFor();
  await page.screenshot({ path: `${folder}/readme.png` });
  assert.ok(statSync(`${folder}/readme.png`).size < 200_000, "the picture is too large for the README");
}

async function login({ page, open }) {
  await open("/", "an-old-token");
  await page.getByText("this link has expired").waitFor();
  await page.getByText("skep ui link", { exact: true }).waitFor();
  await accessible(page);
  await open("/view/cron?again");
  await page.getByText("2026-12-02 03:00 CET").waitFor();
  assert.equal(new URL(page.url()).hash, "", "the token stays in the address");
  await page.getByRole("button", { name: "Log out" }).click();
  await page.getByText("You are logged out").waitFor();
  await page.goto(page.url());
  await page.getByText("Your session is over").waitFor();
}

/** Frames are late on a busy machine: the first news is there before the first one. */
async function late({ page, open }) {
  await page.addInitScript(() => {
    const frames = [];
    const later = window.setTimeout;
    window.requestAnimationFrame = (draw) => frames.push(draw);
    window.setTimeout = (work, time = 0) => later(work, time < 200 ? time + 1500 : time);
    setInterval(() => frames.splice(0).forEach((draw) => draw(performance.now())), 500);
  });
  await open();
  await page.getByText("39 of 40 tasks running").waitFor();
}

/** The page lost its manager, and goes on when it is back. */
async function reconnects({ manager, page, open, wrong }) {
  await open();
  await page.getByText("39 of 40 tasks running").waitFor();
  const resume = manager.disconnect();
  await page.getByText("The connection is lost").waitFor();
  resume();
  await page.getByText("The connection is lost").waitFor({ state: "detached" });
  const others = wrong.splice(0).filter((text) => !text.includes("ERR_INCOMPLETE_CHUNKED_ENCODING"));
  assert.deepEqual(others, []);
}

async function texts({ manager, page, open }) {
  const evil = "<img src=x onerror=alert(1)>";
  const state = swarm(["node1"], [["web", 2]]);
  Object.assign(state.tasks["t0.1"], { state: "failed", message: evil });
  state.swarm.findings = [{ severity: "error", text: evil, advice: { command: "docker ps" } }];
  state.swarm.silenced = [{ severity: "error", text: "a known problem", advice: {} }];
  state.nodes.n0.labels = { [evil]: evil };
  manager.show(state);
  await open();
  await page.locator(".findings").getByText(evil).waitFor();
  await page.locator(".findings .silenced", { hasText: "Silenced" }).getByText("a known problem").waitFor();
  await page.getByRole("link", { name: "web.1 failed" }).click();
  await page.locator("td").getByText(evil).waitFor();
  await page.locator(".lines").getByText("<b>not bold</b>").waitFor({ state: "attached" });
  await page.getByRole("link", { name: "node1" }).first().click();
  await page.locator("dt").getByText(evil).waitFor();
  assert.equal(await page.locator("img[src=x], main b:text('not bold')").count(), 0);
}

async function update({ manager, page, open }) {
  await open();
  await page.getByRole("link", { name: "shop_web.8 is starting" }).waitFor();
  const { s0 } = manager.state.services;
  manager.change({
    tasks: { "t0.8": { ...manager.state.tasks["t0.8"], state: "running" } },
    services: { s0: { ...s0, running: 13, update: { ...s0.update, done: 8 } } },
  });
  await page.getByText("All 40 tasks running").waitFor();
  await page.getByRole("link", { name: "shop_web.8 is running" }).waitFor();
  await page.locator(".row").getByText("shop_web").click();
  await page.getByText("8 of 13 tasks are new").waitFor();
  manager.change({ services: { s0: { ...s0, running: 12, update: { ...s0.update, state: "paused", message: "shop_web.7 failed" } } } });
  await page.getByText("The update is paused").waitFor();
  await page.getByText("no node has 4 GiB of free memory").waitFor();
  manager.change({ services: { s0: { ...s0, running: 13, update: { ...s0.update, state: "completed" } } } });
  await page.getByText("The update is paused").waitFor({ state: "detached" });
}

async function nodeDies({ manager, page, open, folder }) {
  await open();
  const cell = page.getByRole("link", { name: "shop_api.6 " });
  const before = await cell.boundingBox();
  const [down, moved] = dies(manager.state, "n3");
  manager.change(down);
  await page.locator(".findings .error").getByText("fra-2 is down").waitFor();
  await page.locator(".head.down").getByText("fra-2").waitFor();
  await page.getByRole("link", { name: "shop_api.6 is on a node that does not respond" }).waitFor();
  manager.change(moved);
  await page.getByRole("link", { name: "shop_api.6 is running" }).waitFor();
  const after = await cell.boundingBox();
  assert.notEqual(before.x, after.x, "its cell did not move");
  await page.screenshot({ path: `${folder}/node-dies.png` });
  assert.equal(await page.getByRole("link", { name: "shop_api.6 " }).count(), 1);
}

/** Twelve services do not fit the window, so the layout shrinks their cells. */
async function captions({ manager, page, open }) {
  const services = Array.from({ length: 12 }, (_, at) => [`web${at}`, 1]);
  manager.show(swarm(["a", "b", "c"], services));
  await open();
  await page.locator(".told").nth(11).waitFor();
  manager.tell("load", load(manager.state, 1));
  await page.locator(".told small").getByText("CPU").first().waitFor();
  const cut = await page.locator(".told > *").evaluateAll((lines) => lines.filter((line) => line.scrollHeight > line.clientHeight + 1).length);
  assert.equal(cut, 0, "lines of captions are cut off");
}

/** 100 nodes and 1,000 tasks. What an event costs the browser depends on how many places of the page it changes. */
async function many({ manager, page, open, folder }) {
  manager.show(large());
  await open();
  await page.getByText("All 1,000 tasks running").waitFor();
  await page.locator(".cell").nth(999).waitFor();
  assert.equal(await page.locator(".cell").count(), 1000);
  const [down, moved] = dies(manager.state, "n7");
  const starts = { tasks: { "t3.1": { ...manager.state.tasks["t3.1"], state: "starting" } } };
  const costs = [
    ["a task starts", () => manager.change(starts), 20],
    ["new load of all nodes", () => manager.tell("load", load(manager.state, 9)), 400],
    ["the same load again", () => manager.tell("load", load(manager.state, 9)), 20],
    ["a node dies", () => manager.change(down), 80],
    ["its tasks move", () => manager.change(moved), 200],
  ];
  for (const [name, event, most] of costs) {
    const count = await writes(manager, page, event);
    console.log(`  ${name}: ${count} changes of the page`);
    assert.ok(count <= most, `${name}: ${count} changes of the page`);
  }
  await page.locator(".head.down").getByText("node8").waitFor();
  await page.screenshot({ path: `${folder}/many.png` });
}

/** How many elements and attributes of the page are changed by an event of the stream, and by the finding that follows it. */
async function writes(manager, page, event) {
  await arrived(manager, page);
  await page.evaluate(() => {
    window.writes = 0;
    window.observer?.disconnect();
    window.observer = new MutationObserver((records) => (window.writes += records.length));
    window.observer.observe(document.body, { subtree: true, childList: true, attributes: true, characterData: true });
  });
  event();
  await arrived(manager, page);
  return page.evaluate(() => window.writes);
}

/** Waits for a finding that is sent now: all events before it were shown by then. */
async function arrived(manager, page) {
  const text = `event ${manager.state.at}`;
  manager.change({ swarm: { ...manager.state.swarm, findings: [{ severity: "warning", text, advice: {} }] } });
  await page.locator(".findings").getByText(text).waitFor();
}

async function few({ manager, page, open, folder }) {
  manager.show(swarm(["node1"], []));
  await open();
  await page.getByText("Nothing runs yet").waitFor();
  await page.getByText("docker service create").waitFor();
  await accessible(page);
  await page.screenshot({ path: `${folder}/nothing.png` });
  const web = Object.values(swarm(["node1"], [["web", 1]]).services)[0];
  manager.change({ services: { s0: web }, tasks: { t0: task("s0", "web.1", "n0") } });
  await page.getByText("1 task running").waitFor();
  await page.screenshot({ path: `${folder}/few.png` });
}

async function changes({ manager, page, open }) {
  await open("/view/services/shop_api");
  await page.getByText("of 8 running").waitFor();
  assert.equal(await page.getByRole("button", { name: "Scale" }).count(), 0, "a session for reading can scale");
  manager.state.can_change = true;
  manager.show(manager.state);
  await page.getByRole("button", { name: "One task more" }).click();
  await page.getByRole("button", { name: "Scale" }).click();
  await page.getByText("of 9 running").waitFor();
  assert.deepEqual(manager.changes, [{ version: 7, change: { scale: 9 } }]);
  // The stream can overtake the response to the change. That response closes all forms.
  await page.getByRole("button", { name: "Replace tasks", disabled: false }).waitFor();
  await page.getByRole("button", { name: "Update image" }).click();
  await page.getByLabel("Image").fill("nowhere");
  await page.getByRole("button", { name: "Update", exact: true }).click();
  await page.getByRole("alert").getByText("no such image: nowhere").waitFor();
  await accessible(page);
  await page.getByRole("button", { name: "Replace tasks" }).click();
  await accessible(page);
  await Promise.all([
    page.waitForResponse((response) => response.url().endsWith("/change")),
    page.getByRole("button", { name: "Replace the tasks" }).click(),
  ]);
  await page.getByRole("alert").waitFor({ state: "detached" });
  assert.equal(manager.changes.at(-1).change, "replace");
}

async function keys({ page, open }) {
  await open();
  await page.getByText("39 of 40 tasks running").waitFor();
  await page.keyboard.press("/");
  await page.getByRole("combobox").fill("search");
  await page.getByRole("option", { name: "shop_search service" }).waitFor();
  await accessible(page);
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "shop_search" }).waitFor();
  await page.keyboard.press("Escape");
  const first = page.getByRole("link", { name: "skep-gateway.ams-1 " });
  await first.focus();
  await page.keyboard.press("ArrowRight");
  await page.getByRole("tooltip").getByText("skep-gateway.ams-2").waitFor();
  await page.keyboard.press("ArrowDown");
  await page.getByRole("tooltip").getByText("blog.1").waitFor();
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "Log of blog.1" }).waitFor();
  await page.goBack();
  await page.getByText("39 of 40 tasks running").waitFor();
}

async function log({ page, open }) {
  await open("/view/services/shop_web");
  const lines = page.locator(".lines p:visible");
  await page.getByText("GET /products/81").waitFor();
  await page.getByText("info price list loaded").waitFor();
  await page.getByText("node fra-2 is not available").waitFor();
  assert.equal(await lines.count(), 11);
  await page.getByLabel("Find in the log").fill("orders");
  await page.waitForFunction(() => document.querySelectorAll(".lines p:not([hidden])").length === 2);
  assert.equal(await page.evaluate(() => CSS.highlights.get("found").size), 2);
  await page.getByRole("link", { name: "shop_web.6", exact: true }).click();
  await page.getByText("1 of 11 lines").waitFor();
  await page.getByRole("link", { name: "of all tasks" }).click();
  await page.getByText("2 of 11 lines").waitFor();
}

/** From the first page to the reason, to the fullest node, and to the tasks of a large service. */
async function ways({ manager, page, open }) {
  await open();
  await page.locator(".findings").getByRole("link", { name: "par-1" }).click();
  await page.getByRole("heading", { name: "par-1" }).waitFor();
  await page.getByRole("link", { name: "Nodes", exact: true }).click();
  const first = page.locator("tbody tr").first();
  await first.getByText("ams-1").waitFor();
  await page.getByRole("button", { name: "Fullest disk" }).click();
  await first.getByText("par-1").waitFor();
  manager.show(large());
  await open("/view/services/shop_a?again");
  await page.getByRole("button", { name: "Show 13 more" }).click();
  await page.getByRole("link", { name: "shop_a.25" }).waitFor();
}

async function connections({ page, open }) {
  const clients = (...names) =>
    page.waitForFunction(
      (expected) => [...document.querySelectorAll(".connections td:first-child")].map((cell) => cell.textContent).join() === expected,
      names.join(),
    );
  await open("/view/connections");
  await clients("shop_web", "blog", "outside");
  await page.getByLabel("Service, port or rule").fill("5432");
  await clients("shop_web", "blog");
  await page.getByLabel("Period").selectOption("7d");
  await clients("shop_web", "blog", "report");
  await page.getByLabel("Verdict").selectOption("dropped");
  await clients("blog");
}

/** They become a part of the program. */
async function files() {
  const all = readdirSync(FILES, { recursive: true }).filter((file) => statSync(FILES + file).isFile());
  const sum = all.reduce((sum, file) => sum + statSync(FILES + file).size, 0);
  assert.ok(sum < MOST, `the page has ${sum} bytes`);
  const library = createHash("sha256")
    .update(readFileSync(`${FILES}vendor/preact-htm.js`))
    .digest("hex");
  assert.ok(readFileSync(`${FILES}vendor/README.md`, "utf8").includes(library), "preact-htm.js is not the one that its README names");
}

export const cases = [
  ...drawn,
  ...truth,
  ...details,
  ["a_picture_for_the_readme", readme, { viewport: { width: 1240, height: 900 }, deviceScaleFactor: 1.1, reducedMotion: "reduce" }],
  ["a_link_opens_a_session", login],
  ["late_frames_miss_no_news", late],
  ["it_finds_its_manager_again", reconnects],
  ["what_users_write_is_text", texts],
  ["an_update_is_seen_as_it_goes", update],
  ["a_node_dies_and_its_tasks_move", nodeDies],
  ["captions_are_not_cut_off", captions, { viewport: { width: 1280, height: 600 } }],
  ["a_hundred_nodes", many],
  ["one_node_or_no_task", few],
  ["a_service_is_scaled", changes],
  ["all_of_it_by_keyboard", keys],
  ["the_log_is_searched", log],
  ["connections_are_filtered", connections],
  ["a_few_clicks_lead_to_the_reason", ways],
  ["the_files_are_small", files],
];
