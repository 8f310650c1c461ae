//! Derives the view model: sorted services and nodes, and one cell for each current task. Pure functions.

import { compare } from "./words.js";

/** How long a failure is shown beside the replacement task. */
const FAILURE_RETENTION_MS = 10 * 60 * 1000;

const ENDED = new Set(["complete", "shutdown", "failed", "rejected", "remove", "orphaned"]);
const FAILED = new Set(["failed", "rejected", "orphaned"]);
const UNASSIGNED = new Set(["new", "pending"]);
const UNWANTED = new Set(["shutdown", "remove"]);

/**
 * Reuses unchanged objects of the `old` model, so that they are not rendered again. `names` maps task ids to
 * names. A cell's `appearance` is `runs`, `starts`, `failed`, `done`, `leaves` (it is being stopped) or
 * `lost` (its node is down).
 */
export function derive(state, old) {
  const nodes = entries(state.nodes).sort((a, b) => compare(a.name, b.name));
  const services = entries(state.services).sort((a, b) => gatewayFirst(a) - gatewayFirst(b) || compare(a.name, b.name));
  const slots = new Map();
  const cells = new Map(services.map((service) => [service.id, []]));
  for (const [key, tasks] of group(state.tasks)) {
    const slot = slotOf(key, tasks, state, old?.slots.get(key));
    slots.set(key, slot);
    cells.get(tasks[0].service)?.push(...slot.cells);
  }
  for (const service of services) {
    const own = cells.get(service.id).sort((a, b) => a.slot - b.slot || compare(a.name, b.name));
    service.cells = reuseArrayIfEqual(old?.byId.get(service.id)?.cells, own);
  }
  return index({
    nodes: reuseArrayIfEqual(
      old?.nodes,
      nodes.map((node) => reuseIfEqual(old?.nodesById.get(node.id), node)),
    ),
    services: services.map((service) => reuseIfEqual(old?.byId.get(service.id), service)),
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

/** Sorts the gateway first, next to the source of external traffic. */
const gatewayFirst = (service) => (service.name === "skep-gateway" ? 0 : 1);

const entries = (map) => Object.entries(map || {}).map(([id, value]) => ({ ...value, id }));

const areSame = (a, b) => a.length === b.length && a.every((one, at) => one === b[at]);

const reuseArrayIfEqual = (old, now) => (old && areSame(old, now) ? old : now);

/** Returns the old object if the new one has equal fields. */
const reuseIfEqual = (old, now) => (old && Object.keys(now).every((field) => old[field] === now[field]) ? old : now);

/** Groups tasks by service and slot, with the current task first. */
function group(tasks) {
  const slots = new Map();
  for (const [id, task] of Object.entries(tasks || {})) {
    task.id = id;
    const key = `${task.service}/${task.name}`;
    const slot = slots.get(key);
    if (slot) slot.push(task);
    else slots.set(key, [task]);
  }
  const rank = (task) => (UNWANTED.has(task.desired_state) ? 0 : 1);
  for (const slot of slots.values()) if (slot.length > 1) slot.sort((a, b) => rank(b) - rank(a) || b.since - a.since);
  return slots;
}

/** Reuses the `old` slot if its tasks and their nodes are unchanged. */
function slotOf(key, tasks, state, old) {
  const nodes = tasks.map((task) => state.nodes[task.node]);
  if (old && state.at < old.until && areSame(old.tasks, tasks) && areSame(old.nodes, nodes)) return old;
  const cells = cellsOf(key, tasks, state);
  const expiryTimes = cells.filter((cell) => cell.failure).map((cell) => cell.failure.since + FAILURE_RETENTION_MS);
  return { tasks, nodes, cells, until: Math.min(...expiryTimes.filter((time) => time > state.at), Infinity) };
}

function cellsOf(key, tasks, state) {
  const [first, ...others] = tasks;
  const cells = [];
  const appearance = appearanceOf(first, state);
  const { name } = first;
  // Comparing names takes much longer.
  const slot = Number(name.slice(name.lastIndexOf(".") + 1)) || 0;
  if (appearance) cells.push({ key, name, slot, task: first, appearance, failure: appearance === "failed" ? first : lastFailure(others, state.at) });
  for (const task of others) {
    if (appearanceOf(task, state) === "leaves") cells.push({ key: task.id, name, slot, task, appearance: "leaves", failure: null });
  }
  return cells;
}

/** Returns `null` for a task that has ended or was cancelled, and is not shown. */
function appearanceOf(task, state) {
  const isDown = task.node && state.nodes[task.node] && state.nodes[task.node].state !== "ready";
  if (FAILED.has(task.state)) return "failed";
  if (task.state === "complete") return "done";
  if (ENDED.has(task.state)) return null;
  // No node reports on a task that was cancelled before it was assigned, so its state never changes.
  if (UNWANTED.has(task.desired_state)) return isDown || UNASSIGNED.has(task.state) ? null : "leaves";
  if (isDown) return "lost";
  return task.state === "running" ? "runs" : "starts";
}

function lastFailure(tasks, now) {
  return tasks.find((task) => FAILED.has(task.state) && now - task.since < FAILURE_RETENTION_MS) || null;
}

/** Whether the task still has the previous image during an update. */
export const isOld = (task, service) => service.update?.state === "updating" && task.image !== service.image;

/** The number of tasks that should run. A task that has completed for good is not missing. */
export const expectedTasks = (service) => service.desired - service.completed;

/** Whether all tasks of a service have completed for good. */
export const isCompleted = (service) => service.completed > 0 && expectedTasks(service) === 0 && service.running === 0;

/** The health that colours a service's running tasks. They work, even while other tasks start. */
export const taskHealth = (service) => (service.health === "starting" ? "working" : service.health);

export const isLongRunning = (service) => service.mode === "replicated" || service.mode === "global";

/** Summarizes the swarm in one sentence. */
export function headline(state, model) {
  const steady = model.services.filter(isLongRunning);
  const wanted = steady.reduce((sum, service) => sum + expectedTasks(service), 0);
  const missing = steady.reduce((sum, service) => sum + Math.max(0, expectedTasks(service) - service.running), 0);
  if (state.swarm.health === "down") return "The swarm cannot be changed now";
  if (model.services.length === 0) return "Nothing runs yet";
  const count = (number) => number.toLocaleString("en");
  if (missing > 0) return `${count(wanted - missing)} of ${count(wanted)} tasks running`;
  if (wanted === 0) return "All services are idle";
  return wanted === 1 ? "1 task running" : `All ${count(wanted)} tasks running`;
}

/** Returns the swarm's findings and packet drops, with errors first and silenced findings last. */
export function findings(state, edges) {
  const reported = (state.swarm.findings || []).map((finding) => ({ ...finding }));
  const drops = edges
    .filter((edge) => edge.dropped > 0)
    .map((edge) => {
      const [from, to] = [edge.from || "the outside", edge.to || "the outside"];
      const service = edge.to || edge.from;
      return {
        severity: "warning",
        text: `Packets ${service ? `from ${from} to ${to}` : "of no service"} are dropped: ${edge.reason || "no reason is known"}`,
        advice: { command: `skep flows --verdict dropped${service && ` --service ${service}`}` },
      };
    });
  const rank = (finding) => (finding.severity === "error" ? 0 : 1);
  const silenced = (state.swarm.silenced || []).map(({ object, text }) => ({ severity: "silenced", object, text, advice: {} }));
  return [...[...reported, ...drops].sort((a, b) => rank(a) - rank(b)), ...silenced];
}

/** Returns the findings about a service and its published ports, which are named `SERVICE:PORT/PROTOCOL`. */
export function findingsOf(state, service) {
  const all = [...findings(state, []), ...(state.swarm.effects || [])].filter(({ object }) => object?.split(":")[0] === service.name);
  // A port without a task repeats the finding of its service.
  return all.filter((finding, index) => all.findIndex(({ text }) => text === finding.text) === index);
}
