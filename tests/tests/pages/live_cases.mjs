//! What the dashboard must do on a real swarm. `live.mjs` runs each exported function as a case.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { LONGEST, SERVICES, checkPages, checkStacks, pagesOf } from "./long_names.mjs";

const NODES = [1, 2, 3];
const CREATE = ["service", "create", "--quiet", "--detach", "--no-resolve-image", "--stop-grace-period=1s", "--name"];

const button = (page, name) => page.getByRole("button", { name, exact: true });
const specOf = async (docker, name) => JSON.parse(await docker("service", "inspect", "--format={{json .Spec}}", name));
const shell = (script) => ["--entrypoint=sh", "skep-test", "-c", script];
const route = (name, rule) => ["--network=public", "--label=skep.http.port=80", `--label=skep.http.routers.${name}.rule=${rule}`];

async function until(what, probe) {
  for (let tries = 0; !(await probe()); tries += 1) {
    assert.ok(tries < 180, `timed out: ${what}`);
    await sleep(500);
  }
}

/** Clicks a button, confirms if the page asks, and waits until the page shows the service's new version. */
async function change(page, name) {
  const isChange = (response) => response.url().endsWith("/change");
  const responses = Promise.all([
    page.waitForResponse(isChange).then(async (response) => assert.equal(response.status(), 200, await response.text())),
    page.waitForResponse((response) => response.url().endsWith("/rollback")),
  ]);
  await button(page, name).click();
  const confirm = page.getByRole("dialog").locator(".main");
  if (await confirm.isVisible()) await confirm.click();
  await responses;
  await page.getByRole("button", { name: "Roll back", disabled: false }).waitFor();
}

async function scale(page, count) {
  await page.getByLabel("Number of tasks").fill(String(count));
  await change(page, "Scale");
}

async function setImage(page, image) {
  await button(page, "Update image").click();
  await page.getByLabel("Image").fill(image);
  await change(page, "Update");
}

export async function changes({ page, open, docker, perform, folder }) {
  // The shell of this image exits at once.
  for (const node of NODES) await perform(node, "docker", "tag", "busybox", "skep-test:broken");
  await docker(...CREATE, "site", "--replicas=2", "--update-order=start-first", "skep-test:latest");
  const replicas = async () => (await specOf(docker, "site")).Mode.Replicated.Replicas;
  const image = async () => (await specOf(docker, "site")).TaskTemplate.ContainerSpec.Image;
  await open("/view/services/site");
  await page.getByText("2 of 2 running").waitFor();
  await page.getByRole("button", { name: "Roll back", disabled: true }).waitFor();
  await scale(page, 3);
  await page.getByText("3 of 3 running").waitFor();

  const field = page.getByLabel("Number of tasks");
  for (const text of ["", "-1", "1.5", "two"]) {
    await field.fill(text);
    await field.press("Enter");
    await page.getByRole("alert").getByText("must be a whole number").waitFor();
  }
  await field.fill("0");
  await field.press("Enter");
  await page.getByRole("dialog", { name: "Stop site?" }).getByRole("button", { name: "Cancel" }).click();
  assert.equal(await replicas(), 3);

  // Someone else changes the service while the user types.
  await field.fill("5");
  await docker("service", "scale", "--detach", "site=2");
  await page.getByText("2 of 2 running").waitFor();
  await field.press("Enter");
  await page.getByRole("alert").getByText("changed in the meantime").waitFor();
  assert.equal(await replicas(), 2);

  await setImage(page, "skep-test:broken");
  const sent = [];
  page.on("request", (request) => request.url().endsWith("/change") && sent.push(request.postDataJSON().change));
  const clickTwice = async (target) => {
    const { x, y, width, height } = await target.boundingBox();
    await target.click();
    await sleep(200);
    await page.mouse.click(x + width / 2, y + height / 2);
  };
  await clickTwice(button(page, "Roll back"));
  await page.getByRole("dialog").getByText("It gets the image skep-test:latest and 2 tasks.").waitFor();
  await page.screenshot({ path: `${folder}/live-rollback.png` });
  await clickTwice(button(page, "Roll the service back"));
  await page.locator(".title").getByText("skep-test:latest").waitFor();
  assert.deepEqual([sent, await image()], [["rollback"], "skep-test:latest"]);

  await docker(...CREATE, "report", "--replicas=0", "--restart-condition=none", "--label=skep.cron.schedule=@daily", "skep-test:latest");
  await open("/view/services/report");
  await setImage(page, "skep-test:next");
  await change(page, "Roll back");
  assert.equal((await specOf(docker, "report")).TaskTemplate.ContainerSpec.Image, "skep-test:latest");
  await docker("service", "rm", "site", "report");
  for (const node of NODES) await perform(node, "docker", "image", "rm", "--force", "skep-test:broken");
}

/** Makes each change on each service of the stacks in `examples/`. No change may touch another field of the spec. */
export async function examples({ page, open, docker, perform }) {
  const names = (await docker("service", "ls", "--filter=label=com.docker.stack.namespace", "--format={{.Name}}")).split("\n");
  assert.ok(names.includes("project_migrate") && names.includes("website_web"), names.join());
  for (const name of names) {
    const original = await specOf(docker, name);
    const expect = async (edit) => {
      const expected = structuredClone(original);
      edit(expected);
      assert.deepEqual(await specOf(docker, name), expected, name);
    };
    const rollBack = async () => {
      await change(page, "Roll back");
      await expect(() => {});
    };
    const isCron = "skep.cron.schedule" in original.Labels;
    await open(`/view/services/${name}`);
    await page.getByRole("heading", { name }).first().waitFor();
    if (original.Mode.Replicated && !isCron) {
      const count = original.Mode.Replicated.Replicas - 1;
      await scale(page, count);
      await expect((spec) => (spec.Mode.Replicated.Replicas = count));
      await rollBack();
    }
    const old = original.TaskTemplate.ContainerSpec.Image;
    const image = `${old.split(/[:@]/)[0]}:next`;
    // A new version of a local image must be on the dashboard's manager, which copies it to the other nodes.
    if (original.Labels["skep.image.local"]) await perform(2, "docker", "tag", "skep-test", image);
    else for (const node of NODES) await perform(node, "docker", "tag", old, image);
    await setImage(page, image);
    await expect((spec) => (spec.TaskTemplate.ContainerSpec.Image = image));
    await rollBack();
    if (isCron) {
      await open("/view/cron");
      let runs = 0;
      page.on("request", (request) => (runs += request.url().endsWith("/run")));
      await button(page, "Run now").dblclick();
      await page.locator(".history li").first().waitFor();
      assert.equal(runs, 1);
    } else {
      await change(page, "Replace tasks");
      await expect((spec) => (spec.TaskTemplate.ForceUpdate += 1));
    }
  }
}

export async function links({ page, open, link, newLink }) {
  const [expired, reader] = [await newLink("--for=1s"), await newLink()];
  await open("/");
  await page.getByText("This session can change services").waitFor();
  await sleep(2000);
  const second = await page.context().newPage();
  await second.goto(expired.href);
  await second.getByText("this link has expired").waitFor();
  await page.getByRole("link", { name: "Volumes" }).click();
  await page.getByText("Loaded").waitFor();
  await page.reload();
  await page.getByText("This session can change services").waitFor();

  // These addresses differ from the tabs' only in the fragment, so the browser loads nothing.
  await second.goto(link.href);
  await second.getByText("This session can change services").waitFor();
  await second.goto(reader.href);
  await second.getByText("For reading only").waitFor();
  assert.equal(new URL(second.url()).hash, "");
  await page.getByText("This session can change services").waitFor();
  await button(second, "Log out").click();
  await page.getByText("You are logged out").waitFor();
}

export async function routes({ page, open, docker, skep, folder }) {
  const rules = {
    others: "!Host(`old.example.com`) && PathPrefix(`/others`)",
    pattern: "HostRegexp(`^(a|b)\\.example\\.com$`) && Path(`/x`)",
    invalid: "Host(`invalid.example.com`",
    guarded: "Host(`guarded.example.com`)",
    keyed: "Host(`keyed.example.com`) && Header(`X-Key`, `hunter2`)",
  };
  const labels = Object.entries(rules).flatMap(([name, rule]) => route(name, rule).slice(1));
  await docker(...CREATE, "routed", "--network=public", ...labels, "--label=skep.http.routers.guarded.middlewares=missing", "skep-test");
  await open("/view/ingress");
  const shown = (rule) => page.locator(".route", { has: page.getByText(rule, { exact: true }) });
  for (const rule of [rules.others, rules.pattern, "Host(`keyed.example.com`) && Header(hidden)"]) {
    assert.equal(await shown(rule).innerText(), rule);
  }
  await shown(rules.guarded).getByText("Closed (503)").waitFor();
  await shown(rules.invalid).getByText("Not served: the rule is invalid").waitFor();
  await page.screenshot({ path: `${folder}/live-routes.png` });
  await docker("service", "rm", "routed");

  await open("/");
  await page.locator(".cell").first().waitFor();
  await page.evaluate(() => {
    window.drops = new Set();
    const record = () => document.querySelectorAll(".findings .what").forEach(({ textContent }) => /dropped/.test(textContent) && window.drops.add(textContent));
    new MutationObserver(record).observe(document.body, { subtree: true, childList: true, characterData: true });
  });
  await skep("floating-ip", "add", "192.168.50.100/24");
  // The nodes check the address for conflicts periodically, and drop each other's requests.
  await until("a check for conflicts", async () => {
    return (await skep("flows", "--verdict=dropped", "--for=15s", "--format=json")).includes("floating_ip_arp");
  });
  // The dashboard gets the traffic once a second.
  await sleep(3000);
  assert.deepEqual(await page.evaluate(() => [...window.drops]), []);
  await skep("floating-ip", "rm", "192.168.50.100");
}

export async function health({ page, open, docker, folder }) {
  await docker(...CREATE, "early", "--restart-delay=3s", ...shell("exit 1"));
  await docker(...CREATE, "late", "--restart-delay=1s", ...shell("sleep 12; exit 1"));
  await docker(...CREATE, "job", "--mode=replicated-job", "--replicas=2", ...shell("true"));
  await docker(...CREATE, "everywhere", "--mode=global-job", ...shell("true"));
  for (const [name, count] of Object.entries({ job: 2, everywhere: 3 })) {
    await open(`/view/services/${name}`);
    await page.locator(".big").getByText(new RegExp(`^${count}\\s+completed`)).waitFor();
  }
  await open("/");
  await page.getByRole("link", { name: "job completed" }).waitFor();
  for (const name of ["early", "late"]) await page.locator(".findings").getByText(`service ${name} keeps crashing`).waitFor();
  const colours = () => {
    const canvas = document.querySelector(".canvas");
    const all = canvas.getBoundingClientRect();
    return [...document.querySelectorAll(".cell:is([href*='/early?'], [href*='/late?'])")].map((cell) => {
      const { left, width, bottom } = cell.getBoundingClientRect();
      return [...canvas.getContext("2d").getImageData(left + width / 2 - all.left, bottom - 2 - all.top, 1, 1).data];
    });
  };
  // The samples span a whole round of the slower loop. Red has as much blue as green, and yellow far less.
  const samples = [];
  for (let count = 0; count < 30; count += 1) {
    samples.push(...(await page.evaluate(colours)).filter(([, , , alpha]) => alpha > 200));
    await sleep(500);
  }
  await page.screenshot({ path: `${folder}/live-crashes.png` });
  assert.ok(samples.length > 0);
  assert.deepEqual(samples.filter(([red, green, blue]) => red - green <= 2 * Math.abs(green - blue)), []);
  await docker("service", "rm", "early", "late", "job", "everywhere");
}

export async function restart({ page, open, link, docker, perform }) {
  const script = String.raw`i=0; while sleep 0.3; do i=$((i+1)); printf '\033]0;title\007\033[38:5:1m\033[?25lline %d\033[0m\n' $i; done`;
  await docker(...CREATE, "counter", "--constraint=node.hostname==node3", ...shell(script));
  const events = await page.context().newPage();
  await events.goto(`${link.origin}/view/events${link.hash}`);
  await events.getByText("service counter was created").waitFor();
  await open("/view/services/counter");
  const lines = page.locator(".lines .text");
  await lines.nth(2).waitFor();

  await perform(2, "restart_agent");
  await events.getByText("Events may be missing here").first().waitFor();
  await lines.nth((await lines.count()) + 30).waitFor({ state: "attached" });
  const shown = await lines.allTextContents();
  assert.deepEqual(shown, shown.map((_, at) => `line ${at + 1}`));
  await docker("service", "rm", "counter");
  await events.getByText("service counter was removed").waitFor();
  assert.equal(await events.getByText("service counter was created").count(), 1);
}

export async function names({ page, open, docker, skep, folder }) {
  for (const [at, [stack, name]] of SERVICES.entries()) {
    const options = [`--label=com.docker.stack.namespace=${stack}`, `--replicas=${at % 4 === 1 ? 1 : 0}`];
    if (name === LONGEST) {
      options.push(...route("mail", "Host(`notifications.customer-portal.example.com`) && PathPrefix(`/mail`)"), "--publish=8025:80");
      options.push(`--mount=src=${LONGEST}-spool,dst=/data`);
    }
    if (name.endsWith("scheduler")) options.push("--replicas=0", "--restart-condition=none", "--label=skep.cron.schedule=@daily");
    await docker(...CREATE, name, ...options, ...shell("echo started; exec skep-testbox serve"));
  }
  await skep("floating-ip", "add", "192.168.50.100/24");
  await open("/");
  await page.getByRole("heading", { name: /^All \d+ tasks running/ }).waitFor();
  await checkStacks(page, open);
  await checkPages(page, open, pagesOf("node1"), `${folder}/live`);
}

/** Forwards connections as `ssh -L` does: the browser's side stays open when the other side falls silent. */
async function startRelay({ hostname, port }) {
  const relay = createServer((browser) => {
    const manager = connect(port, hostname);
    browser.on("error", () => manager.destroy()).pipe(manager);
    manager.on("error", () => browser.destroy()).pipe(browser);
    for (const socket of [browser, manager]) socket.unref();
  });
  await once(relay.listen(0, "127.0.0.1").unref(), "listening");
  return `https://127.0.0.1:${relay.address().port}`;
}

export async function silence({ page, link, docker, skep, perform, folder }) {
  await docker(...CREATE, "db", "--constraint=node.hostname==node1", "--mount=src=db,dst=/data", "skep-test");
  const origin = await startRelay(link);
  const grows = async (age) => {
    const seconds = async () => {
      const [count, unit] = (await age.innerText()).split(" ");
      return count * (unit === "s" ? 1 : 60);
    };
    const first = await seconds();
    await until("an age that grows", async () => (await seconds()) >= first + 10);
  };
  await page.goto(`${origin}/view/services/db${link.hash}`);
  await page.getByText("1 of 1 running").waitFor();
  await skep("volume", "backup", "on", "/var/lib/skep/repository");
  await skep("volume", "backup", "create", "db");
  await grows(page.locator("tr.runs time"));
  await page.getByRole("link", { name: "Volumes" }).click();
  await grows(page.locator("[data-word='Last backup'] time"));

  await page.setViewportSize({ width: 1280, height: 300 });
  await page.getByRole("link", { name: "Swarm", exact: true }).click();
  await page.getByText("All 4 tasks running").waitFor();
  await page.locator("footer").scrollIntoViewIfNeeded();
  await perform(2, "cut_and_kill");
  const banner = page.getByText("The connection is lost");
  await banner.waitFor({ timeout: 15000 });
  // Attempts to reconnect fail meanwhile.
  await sleep(12000);
  const { y } = await banner.boundingBox({ timeout: 1000 });
  assert.ok(y >= 0 && y < 100 && (await page.evaluate(() => scrollY)) > 100, `the banner is at ${y}`);
  assert.equal(await page.title(), "Disconnected – Skep");
  await page.screenshot({ path: `${folder}/live-lost.png` });
}
