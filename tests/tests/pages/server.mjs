//! Serves the dashboard's files and answers its requests with fixed data, as a manager would: for the tests of the pages, and by hand to
//! look at them: `node tests/tests/pages/server.mjs` prints an address.

import { createServer } from "node:http";
import { readFile } from "node:fs/promises";
import { fileURLToPath } from "node:url";
import { AT, SHOP_TRAFFIC, load, shop, volumes } from "./swarm.mjs";

const FILES = fileURLToPath(new URL("../../../agent/dashboard/pages/", import.meta.url));
const KINDS = { html: "text/html; charset=utf-8", css: "text/css", js: "text/javascript", svg: "image/svg+xml" };
const POLICY =
  "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; font-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
export const TOKEN = "a-token";

/** A manager with one swarm, which tests may exchange and change. */
export class Manager {
  constructor() {
    this.streams = new Set();
    this.volumes = volumes();
    this.show(shop(), SHOP_TRAFFIC);
  }

  show(state, edges = []) {
    this.state = state;
    this.edges = edges;
    this.changes = [];
    for (const stream of this.streams) this.greet(stream);
  }

  greet(stream) {
    send(stream, "snapshot", this.state);
    // Three minutes of them, for the lines of figures.
    for (let turn = -70; turn <= 0; turn += 1) send(stream, "load", load(this.state, turn));
    send(stream, "traffic", { edges: edgesById(this.edges) });
  }

  change(change) {
    for (const [map, objects] of Object.entries(change)) {
      if (map === "swarm") this.state.swarm = objects;
      else Object.assign(this.state[map], objects);
    }
    this.tell("change", { at: (this.state.at += 100), ...change });
  }

  tell(event, data) {
    for (const stream of this.streams) send(stream, event, data);
  }

  async start(port = 0) {
    this.server = createServer((request, response) =>
      this.answer(request, response).catch((error) => response.writeHead(500).end(error.stack)),
    );
    await new Promise((resolve) => this.server.listen(port, "127.0.0.1", resolve));
    return `http://127.0.0.1:${this.server.address().port}`;
  }

  stop() {
    this.server.closeAllConnections();
    this.server.close();
  }

  async answer(request, response) {
    const url = new URL(request.url, "http://localhost");
    response.setHeader("Content-Security-Policy", POLICY);
    if (url.pathname.startsWith("/api/")) return this.api(request, url, response);
    const name = url.pathname === "/" || url.pathname.startsWith("/view/") ? "index.html" : url.pathname.slice(1);
    const file = await readFile(FILES + name).catch(() => null);
    if (!file) return response.writeHead(404).end();
    return response.writeHead(200, { "Content-Type": KINDS[name.split(".").pop()] || "text/plain" }).end(file);
  }

  async api(request, url, response) {
    if (request.headers.authorization !== `Bearer ${TOKEN}`) return json(response, { message: "this link has expired" }, 401);
    const path = url.pathname.slice(4);
    const [, kind, id, rest] = path.split("/");
    if (path === "/skep/swarm/direct") return json(response, { on: false, paths: [], warnings: [] });
    if (path === "/skep/watch") return this.watch(response);
    if (path === "/events") return response.writeHead(200).write(`${EVENTS.map((event) => JSON.stringify(event)).join("\n")}\n`);
    if (path === "/skep/flows/history") return json(response, history(url.searchParams.get("since")));
    if (path === "/skep/volumes") return json(response, this.volumes);
    if (path === "/skep/cron") return json(response, CRON);
    if (path.startsWith("/skep/cron/")) return json(response, RUNS);
    if (path.startsWith("/skep/explain/")) return json(response, WHY);
    if (kind === "tasks" && rest === "logs") return this.taskLog(id, Number(url.searchParams.get("tail")), response);
    if (kind === "services" && rest === "logs") return this.logs(id, response);
    if (kind === "services" && rest === "change") return this.update(JSON.parse(await bodyOf(request)), id, response);
    if (kind === "services" && rest === "rollback") return json(response, { refusal: "the service has no previous version" });
    return json(response, { message: "page not found" }, 404);
  }

  /** Ends all streams. New streams wait until the returned function is called. */
  disconnect() {
    let resume;
    this.resumed = new Promise((resolve) => (resume = resolve));
    for (const stream of this.streams) stream.destroy();
    return resume;
  }

  async watch(response) {
    await this.resumed;
    response.writeHead(200, { "Content-Type": "text/event-stream" });
    this.streams.add(response);
    // A stream that opens during a silence gets its snapshot afterwards, as from a manager that was paused.
    let isGreeted = false;
    const beat = () => {
      if (this.isSilent) return;
      if (isGreeted) send(response, "heartbeat", { at: this.state.at });
      else this.greet(response);
      isGreeted = true;
    };
    const heartbeats = setInterval(beat, 2000);
    response.on("close", () => {
      clearInterval(heartbeats);
      this.streams.delete(response);
    });
    beat();
  }

  /** Keeps what was asked, and does what can be seen of it. */
  update(request, id, response) {
    this.changes.push(request);
    const { image, scale } = request.change;
    if (image === "nowhere") return json(response, { message: "no such image: nowhere" }, 400);
    if (scale !== undefined) this.change({ services: { [id]: { ...this.state.services[id], desired: scale } } });
    return json(response, { Warnings: null });
  }

  /** A rejected task has no container, and so no log. */
  taskLog(id, tail, response) {
    response.writeHead(200, { "Content-Type": "application/vnd.docker.multiplexed-stream" });
    const lines = this.state.tasks[id].state === "rejected" ? [] : Array.from({ length: 30 }, (_, at) => `<b>${id}</b> ${at + 1}`);
    for (const text of lines.slice(-tail)) writeLine(response, id, AT, text);
    response.end();
  }

  logs(id, response) {
    response.writeHead(200, { "Content-Type": "application/vnd.docker.multiplexed-stream" });
    const tasks = Object.entries(this.state.tasks).filter(([, task]) => task.service === id);
    LINES.forEach((text, at) => {
      const task = tasks[at % tasks.length]?.[0];
      writeLine(response, task, text.startsWith("warning") ? null : AT - 60000 + at * 2500, text);
    });
    this.log = response;
  }
}

/** Writes one frame of a log. `at` is `null` for a manager's notice. */
export function writeLine(response, task, at, text) {
  const time = at === null ? "" : new Date(at).toISOString().replace("Z", "000000Z ");
  const line = Buffer.from(`${time}com.docker.swarm.node.id=n0,com.docker.swarm.task.id=${task} ${text}\n`);
  const head = Buffer.alloc(8);
  head[0] = text.startsWith("error") ? 2 : 1;
  head.writeUInt32BE(line.length, 4);
  // Cut in the middle, as networks do.
  response.write(Buffer.concat([head, line.subarray(0, 20)]));
  response.write(line.subarray(20));
}

const edgesById = (edges) => Object.fromEntries(edges.map((edge) => [`${edge.from}>${edge.to}`, edge]));
const send = (stream, event, data) => stream.write(`event: ${event}\ndata: ${JSON.stringify(data)}\n\n`);
const json = (response, data, status = 200) => response.writeHead(status, { "Content-Type": "application/json" }).end(JSON.stringify(data));

async function bodyOf(request) {
  let text = "";
  for await (const piece of request) text += piece;
  return text;
}

const LINES = [
  "GET /products/81 200 12 ms",
  "GET /cart 200 4 ms",
  "\u001b[32minfo\u001b[0m price list loaded, 18,204 products",
  "<img src=x onerror=alert(1)> <b>not bold</b>",
  "GET /products/17 200 9 ms",
  "POST /orders 201 48 ms",
  "error: connection to shop_db was closed, trying again",
  "GET /search?q=honey 200 31 ms",
  "GET /products/12 200 8 ms",
  "POST /orders 201 51 ms",
  // As a manager says it: without a time, and by the node's id.
  "warning: incomplete log stream: node n3 is not available",
];

const event = (minutes, type, action, attributes) => ({
  Type: type,
  Action: action,
  Actor: { ID: attributes.name, Attributes: attributes },
  time: AT / 1000 - minutes * 60,
  timeNano: (AT - minutes * 60000) * 1e6,
});

const EVENTS = [
  event(320, "node", "update", { name: "ams-1", internal: "true" }),
  event(315, "secret", "create", { name: "skep-ui", internal: "true" }),
  event(312, "secret", "create", { name: "db-password" }),
  event(310, "network", "create", { name: "back" }),
  event(300, "service", "create", { name: "shop_search" }),
  event(95, "node", "update", { name: "fra-2", "state.old": "ready", "state.new": "down" }),
  event(93, "node", "update", { name: "fra-2", "state.old": "down", "state.new": "ready" }),
  event(62, "service", "update", { name: "report", "run.old": "failed", "run.new": "running" }),
  event(61, "service", "update", { name: "report", "run.old": "running", "run.new": "complete" }),
  event(50, "service", "update", { name: "report", "run.old": "running", "run.new": "failed" }),
  event(40, "service", "update", { name: "shop_api", "replicas.old": "4", "replicas.new": "6" }),
  event(30, "service", "leave-data", { name: "blog", "node.old": "par-1", "node.new": "ams-2" }),
  event(20, "service", "crash-loop", { name: "mail", error: "task: non-zero exit (1)" }),
  event(1, "service", "update", {
    name: "shop_web",
    "image.old": "example/shop:2.8.0@sha256:00",
    "image.new": "example/shop:2.8.1@sha256:11",
    "updatestate.new": "updating",
  }),
];

const run = (day, state, text = "") => ({
  time: `2026-${day} 03:00 CET`,
  first: null,
  is_manual: false,
  state,
  started: null,
  ended: null,
  text,
});
const RUNS = [
  run("12-01", "complete"),
  run("11-30", "complete"),
  run("11-29", "failed", "exit code 3"),
  run("11-28", "complete"),
  run("11-27", "complete"),
];
const CRON = {
  reads_swarm_cronjob: false,
  timezone: "Europe/Berlin",
  services: [
    { service: "report", schedule: "0 3 * * *", timezone: "Europe/Berlin", next: "2026-12-02 03:00 CET", last: RUNS[0], error: null },
  ],
};
const WHY = [
  { text: "service shop_web runs 12 of 13 tasks", advice: {}, nodes: [] },
  {
    text: "shop_web.6 waits: no node has 4 GiB of free memory",
    advice: { command: "docker service update --reserve-memory 1G shop_web" },
    nodes: [{ node: "par-1", reasons: [{ text: "1.2 GiB are free", remedy: "" }] }],
  },
];

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const manager = new Manager();
  console.log(`${await manager.start(Number(process.argv[2]) || 0)}/#${TOKEN}`);
}

/** The flows of two nodes. Only the last week includes the job. */
function history(since) {
  const flow = (node, from, to, rest) => ({ at: (AT - 60000) * 1e6, node, from, to, protocol: "tcp", network: "back", ...rest });
  const db = { service: "shop_db", port: 5432 };
  const flows = [
    flow("fra-1", { service: "shop_web" }, db),
    flow("par-1", { service: "shop_web" }, db),
    flow("par-1", { service: "blog" }, db, { dropped: "ingress_rule", rule: "skep.network.from of shop_db" }),
    flow("fra-1", { address: "0.0.0.0" }, { service: "mail", port: 25 }, { network: "" }),
  ];
  return { flows: since === "7d" ? [...flows, flow("fra-1", { service: "report" }, db)] : flows, warnings: [] };
}
