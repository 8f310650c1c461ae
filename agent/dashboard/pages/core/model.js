//! What the page shows of the swarm: services and nodes in their order, and one cell for each task that counts now. Pure functions.

import { compare } from "./words.js";

/** Of services. */
const COLOURS = 9;
/** A failure is shown beside the task that replaced it for so long. */
const REMEMBERED = 10 * 60 * 1000;

const ENDED = new Set(["complete", "shutdown", "failed", "rejected", "remove", "orphaned"]);
const FAILED = new Set(["failed", "rejected", "orphaned"]);
const UNWANTED = new Set(["shutdown", "remove"]);

/**
 * `old`: the model from before the last change. What did not change is the same object as there, so that nobody has to draw it again.
 * `names`: of tasks. A cell: `look` is `runs`, `starts`, `failed`, `done`, `leaves` (it is being stopped) or `lost` (its node is down).
 */
export function derive(state, old) {
  const nodes = entries(state.nodes).sort((a, b) => compare(a.name, b.name));
  const services = entries(state.services).sort(
    (a, b) => entrance(a) - entrance(b) || compare(a.stack || a.name, b.stack || b.name) || compare(a.name, b.name),
  );
  colour(services);
  const slots = new Map();
  const cells = new Map(services.map((service) => [service.id, []]));
  for (const [key, tasks] of group(state.tasks)) {
    const slot = slotOf(key, tasks, state, old?.slots.get(key));
    slots.set(key, slot);
    cells.get(tasks[0].service)?.push(...slot.cells);
  }
  for (const service of services) {
    const own = cells.get(service.id).sort((a, b) => a.slot - b.slot || compare(a.name, b.name));
    service.cells = keepAll(old?.byId.get(service.id)?.cells, own);
  }
  return index({
    nodes: keepAll(
      old?.nodes,
      nodes.map((node) => keep(old?.nodesById.get(node.id), node)),
    ),
    services: services.map((service) => keep(old?.byId.get(service.id), service)),
    slots,
  });
}

function index(model) {
  const { nodes, services } = model;
  const cells = services.flatMap((service) => service.cells);
  return {
    ...model,
    cells,
    nodesById: new Map(nodes.map((node) => [node.id, node])),
    byId: new Map(services.map((service) => [service.id, service])),
    byName: new Map(services.map((service) => [service.name, service])),
    names: new Map(cells.map((cell) => [cell.task.id, cell.name])),
  };
}

/** The gateway stands first, beside the outside that its requests come from. */
const entrance = (service) => (service.name === "skep-gateway" ? 0 : 1);

const entries = (map) => Object.entries(map || {}).map(([id, value]) => ({ ...value, id }));

const areSame = (a, b) => a.length === b.length && a.every((one, at) => one === b[at]);

const keepAll = (old, now) => (old && areSame(old, now) ? old : now);

/** The old object if the new one says the same. */
const keep = (old, now) => (old && Object.keys(now).every((field) => old[field] === now[field]) ? old : now);

/** By its name, or the next one that is free. Older services choose first, so that a new one changes no colour. */
function colour(services) {
  let taken = new Set();
  for (const service of [...services].sort((a, b) => a.created_at - b.created_at || compare(a.name, b.name))) {
    if (taken.size === COLOURS) taken = new Set();
    let colour = hash(service.name) % COLOURS;
    while (taken.has(colour)) colour = (colour + 1) % COLOURS;
    taken.add(colour);
    service.colour = colour;
  }
}

function hash(text) {
  let sum = 7;
  for (let at = 0; at < text.length; at += 1) sum = (Math.imul(sum, 31) + text.charCodeAt(at)) >>> 0;
  return (sum ^ (sum >>> 13)) >>> 0;
}

/** Tasks by service and place, the one that counts first. */
function group(tasks) {
  const slots = new Map();
  for (const [id, task] of Object.entries(tasks || {})) {
    task.id = id;
    const key = `${task.service}/${task.name}`;
    const slot = slots.get(key);
    if (slot) slot.push(task);
    else slots.set(key, [task]);
  }
  const rank = (task) => (UNWANTED.has(task.wanted) ? 0 : 1);
  for (const slot of slots.values()) if (slot.length > 1) slot.sort((a, b) => rank(b) - rank(a) || b.since - a.since);
  return slots;
}

/** `old`: the same place before, whose cells stay if its tasks and their nodes are what they were. */
function slotOf(key, tasks, state, old) {
  const nodes = tasks.map((task) => state.nodes[task.node]);
  if (old && state.at < old.until && areSame(old.tasks, tasks) && areSame(old.nodes, nodes)) return old;
  const cells = cellsOf(key, tasks, state);
  const forgotten = cells.filter((cell) => cell.failure).map((cell) => cell.failure.since + REMEMBERED);
  return { tasks, nodes, cells, until: Math.min(...forgotten.filter((time) => time > state.at), Infinity) };
}

function cellsOf(key, tasks, state) {
  const [first, ...others] = tasks;
  const cells = [];
  const look = lookOf(first, state);
  const name = nameOf(first, state);
  // Comparing names takes much longer.
  const slot = Number(name.slice(name.lastIndexOf(".") + 1)) || 0;
  if (look) cells.push({ key, name, slot, task: first, look, failure: look === "failed" ? first : lastFailure(others, state.at) });
  for (const task of others) {
    if (lookOf(task, state) === "leaves") cells.push({ key: task.id, name, slot, task, look: "leaves", failure: null });
  }
  return cells;
}

/** Tasks of global services are named after their node's id, which nobody knows by heart. */
function nameOf(task, state) {
  const isGlobal = task.node && task.name.endsWith(`.${task.node}`);
  return isGlobal ? task.name.slice(0, -task.node.length) + state.nodes[task.node]?.name : task.name;
}

/** `null`: it is over, and nothing is to be said about it. */
function lookOf(task, state) {
  const isDown = task.node && state.nodes[task.node] && state.nodes[task.node].state !== "ready";
  if (FAILED.has(task.state)) return "failed";
  if (task.state === "complete") return "done";
  if (ENDED.has(task.state)) return null;
  if (UNWANTED.has(task.wanted)) return isDown ? null : "leaves";
  if (isDown) return "lost";
  return task.state === "running" ? "runs" : "starts";
}

function lastFailure(tasks, now) {
  return tasks.find((task) => FAILED.has(task.state) && now - task.since < REMEMBERED) || null;
}

/** Its service is being updated, and it still has the image from before. */
export const isOld = (task, service) => service.update?.state === "updating" && task.image !== service.image;

const isSteady = (service) => service.mode === "replicated" || service.mode === "global";

/** One sentence on the whole swarm. */
export function headline(state, model) {
  const steady = model.services.filter(isSteady);
  const wanted = steady.reduce((sum, service) => sum + service.wanted, 0);
  const missing = steady.reduce((sum, service) => sum + Math.max(0, service.wanted - service.running), 0);
  if (state.swarm.health === "down") return "The swarm cannot be changed now";
  if (model.services.length === 0) return "Nothing runs yet";
  const count = (number) => number.toLocaleString("en");
  if (missing > 0) return `${count(wanted - missing)} of ${count(wanted)} tasks run`;
  if (wanted === 0) return "No task is wanted now";
  return wanted === 1 ? "The only task runs" : `All ${count(wanted)} tasks run`;
}

/** What is wrong, the worst first: what the swarm says, and packets that are dropped. */
export function findings(state, edges) {
  const told = (state.swarm.findings || []).map((finding) => ({ ...finding }));
  const drops = edges
    .filter((edge) => edge.dropped > 0)
    .map((edge) => {
      const [from, to] = [edge.from || "the outside", edge.to || "the outside"];
      return {
        level: "warning",
        text: `Packets from ${from} to ${to} are dropped: ${edge.reason || "no reason is known"}`,
        remedy: `skep flows --verdict dropped --service ${edge.to || edge.from}`,
      };
    });
  const rank = (finding) => (finding.level === "error" ? 0 : 1);
  return [...told, ...drops].sort((a, b) => rank(a) - rank(b));
}
