//! Fixed data for the tests of the dashboard: swarms in the form that the manager's stream has.

export const AT = Date.parse("2026-12-01T12:00:00Z");
const MINUTE = 60 * 1000;
const GIB = 2 ** 30;

/** `services`: [name, tasks or "global", settings]. Tasks are spread over the nodes in turn. */
export function swarm(names, services, more = {}) {
  const state = {
    at: AT,
    self: names[0],
    can_change: false,
    swarm: { id: "swarm", health: "healthy", findings: [], managers: Math.min(3, names.length), leader: "n0", version: "0.1.0" },
    nodes: Object.fromEntries(names.map((name, at) => [`n${at}`, node(name, at)])),
    services: {},
    tasks: {},
    networks: {
      front: network("front", "10.0.1.0/24", {}),
      back: network("back", "10.0.2.0/24", { is_encrypted: true, is_internal: true }),
    },
    floating_ips: {},
    ...more,
  };
  let turn = 0;
  services.forEach(([name, wanted, settings], at) => {
    const count = wanted === "global" ? names.length : wanted;
    state.services[`s${at}`] = service(name, wanted, count, at, settings);
    for (let slot = 1; slot <= count; slot += 1) {
      const node = wanted === "global" ? slot - 1 : turn++ % names.length;
      const place = wanted === "global" ? names[node] : slot;
      state.tasks[`t${at}.${slot}`] = task(`s${at}`, `${name}.${place}`, `n${node}`, settings?.image);
    }
  });
  return state;
}

const node = (name, at) => ({
  name,
  address: `192.168.50.${11 + at}`,
  role: at < 3 ? "manager" : "worker",
  is_leader: at === 0,
  state: "ready",
  availability: "active",
  message: "",
  engine: "29.1.3",
  cpus: 8,
  memory: 16 * GIB,
  labels: at % 2 ? { zone: "b" } : { zone: "a" },
});

function service(name, wanted, count, at, settings = {}) {
  return {
    name,
    stack: name.includes("_") ? name.split("_")[0] : "",
    image: "example/app:1.4",
    mode: wanted === "global" ? "global" : "replicated",
    version: 7,
    stops_on_update: false,
    desired: count,
    running: count,
    completed: 0,
    health: "working",
    created_at: AT - 40 * 24 * 60 * MINUTE,
    updated_at: AT - (at + 1) * 55 * MINUTE,
    update: null,
    ports: [],
    networks: ["back"],
    routes: [],
    ...settings,
  };
}

export const task = (service, name, node, image = "example/app:1.4") => ({
  service,
  name,
  node,
  state: "running",
  desired_state: "running",
  since: AT - 190 * MINUTE,
  message: "",
  image,
});

const network = (name, subnet, marks) => ({
  name,
  driver: "overlay",
  subnets: [subnet],
  is_encrypted: false,
  is_internal: false,
  is_attachable: false,
  ...marks,
});

/** A load for everything that runs. `turn` is which of many; each is always the same. */
export function load(state, turn = 0) {
  const wave = (at, scale) => scale * (0.5 + 0.42 * Math.sin(at * 1.7 + turn / 9) + 0.08 * Math.sin(at + turn * 2.3)) ** 2;
  const tasks = Object.entries(state.tasks).filter(([, task]) => task.state === "running");
  return {
    nodes: Object.fromEntries(
      Object.entries(state.nodes).map(([id, node], at) => [
        id,
        {
          cpu: 0.6 + wave(at + 1, 4.6),
          cpus: node.cpus,
          memory: (4 + wave(at, 7)) * GIB,
          memory_total: node.memory,
          received: 4.1e6 * (at + 1),
          sent: 2.3e6 * (at + 1),
          disks: { "/": { used: 61 * GIB, total: 118 * GIB }, "/var/lib/docker": { used: (at === 4 ? 388 : 90 + at) * GIB, total: 420 * GIB } },
        },
      ]),
    ),
    tasks: Object.fromEntries(
      tasks.map(([id], at) => [
        id,
        { cpu: 0.01 + wave(at, 0.8), memory: (0.1 + wave(at, 0.4)) * GIB, limit: at % 3 ? null : GIB, received: 9000, sent: 4000 },
      ]),
    ),
  };
}

export const route = (rule, state = "open", error = "") => ({ rule, state, error });

const web = { networks: ["front", "back"], routes: [route("Host(`shop.example.com`)")], image: "example/shop:2.8.1" };

/** What the README shows: a shop that is being updated, with one thing that is wrong. */
export function shop() {
  const names = ["ams-1", "ams-2", "fra-1", "fra-2", "par-1"];
  const state = swarm(names, [
    ["shop_web", 13, { ...web, update: { state: "updating", message: "update in progress", started_at: AT - MINUTE, done: 7, total: 13 } }],
    ["shop_api", 8, { image: "example/api:5.0.2" }],
    ["shop_cache", 3, { image: "redis:8.2" }],
    ["shop_db", 1, { image: "postgres:18.1" }],
    ["shop_search", 6, { image: "example/search:3.1" }],
    ["blog", 2, { networks: ["front"], routes: [route("Host(`blog.example.com`)")], image: "ghost:6.10" }],
    ["mail", 2, { ports: [{ published: 25, target: 2525, protocol: "tcp", mode: "ingress" }], image: "example/mail:1.9" }],
    ["report", 0, { mode: "cron", image: "example/report:1.0" }],
    [
      "skep-gateway",
      "global",
      {
        ports: [80, 443].map((port) => ({ published: port, target: port, protocol: "tcp", mode: "ingress" })),
        networks: ["front"],
        image: "skep-builtin/gateway",
      },
    ],
  ]);
  for (let slot = 9; slot <= 13; slot += 1) state.tasks[`t0.${slot}`].image = "example/shop:2.8.0";
  Object.assign(state.tasks["t0.8"], { state: "starting", since: AT - 2000 });
  Object.assign(state.services.s0, { running: 12, health: "starting" });
  state.floating_ips = {
    "192.168.50.100": { active_node: "n2", owners: ["n2", "n0", "n1"] },
    "192.168.50.101": { active_node: "n1", owners: ["n1", "n2", "n0"] },
  };
  state.swarm.findings = [{ severity: "warning", text: "par-1: the disk of /var/lib/docker is 92 % full", advice: { explanation: "free up space", command: "docker system df" } }];
  return state;
}

const edge = (from, to, bytes, dropped = 0, reason = "") => ({ from, to, packets: Math.ceil(bytes / 700), bytes, dropped, reason });

export const SHOP_TRAFFIC = [
  edge("", "skep-gateway", 2.4e6),
  edge("skep-gateway", "shop_web", 2.1e6),
  edge("skep-gateway", "blog", 90000),
  edge("shop_web", "shop_api", 800000),
  edge("shop_api", "shop_web", 1900000),
  edge("shop_api", "shop_db", 420000),
  edge("shop_api", "shop_cache", 1100000),
  edge("shop_api", "shop_search", 240000),
  edge("", "mail", 5000),
  edge("shop_api", "", 900, 14, "internal network has no external connectivity"),
];

/** 100 nodes with 1,000 tasks of 40 services. */
export function large() {
  const names = Array.from({ length: 100 }, (_, at) => `node${at + 1}`);
  const stacks = ["shop", "search", "media", "billing", "data"];
  const services = Array.from({ length: 40 }, (_, at) => [`${stacks[at % 5]}_${"abcdefgh"[Math.floor(at / 5)]}`, 25]);
  return swarm(names, services);
}

/** As the manager tells it: the node is down, and later its tasks run elsewhere. */
export function dies(state, id) {
  const lost = Object.entries(state.tasks).filter(([, task]) => task.node === id);
  const others = Object.keys(state.nodes).filter((other) => other !== id);
  const down = { nodes: { [id]: { ...state.nodes[id], state: "down", message: "heartbeat failure" } } };
  down.swarm = {
    ...state.swarm,
    health: "degraded",
    findings: [{ severity: "error", text: `${state.nodes[id].name} is down`, advice: { command: "skep doctor" } }],
  };
  const moved = { tasks: {} };
  lost
    .filter(([, task]) => !task.name.endsWith(id))
    .forEach(([old, task], at) => {
      moved.tasks[old] = { ...task, desired_state: "shutdown" };
      moved.tasks[`${old}new`] = { ...task, node: others[at % others.length], since: state.at + 1000 };
    });
  return [down, moved];
}

/** The response to `GET /skep/volumes`. */
export function volumes() {
  const ago = (minutes) => (AT - minutes * MINUTE) / 1000;
  const volume = (name, node, services, more) => ({
    name,
    node,
    services,
    bytes: null,
    is_retained: false,
    moving_to: null,
    replication: null,
    backup_at: null,
    backup_error: null,
    no_backup_reason: null,
    ...more,
  });
  const standby = { node: "fra-1", at: ago(2), interval: 300, actual_interval: 0, problem: null };
  return {
    volumes: [
      volume("0f".repeat(32), "ams-1", [], { no_backup_reason: "no task uses it" }),
      volume("shop_data", "ams-1", ["shop_db"], { bytes: 3 * GIB, backup_at: ago(180), replication: standby }),
      volume("blog_content", "ams-2", ["blog"], { backup_error: "access denied", replication: { problem: "no other node fits" } }),
      volume("mail_spool", "ams-2", ["mail"], { moving_to: "par-1", replication: { ...standby, at: null, problem: "the disk is full" } }),
    ],
    unreachable: [],
  };
}
