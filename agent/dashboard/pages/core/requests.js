//! Turns the gateways' counters into each service's requests over time. Pure functions.

/** The length of the time axis, in steps. When it is full, the steps double in length. */
export const STEP_COUNT = 60;
const FIRST_STEP_MS = 4000;
const FIELDS = ["requests", "errors", "unanswered"];

const countsOf = (count) => Object.fromEntries(FIELDS.map((field) => [field, count(field)]));

/**
 * `counters` has the last totals by `NODE_ID/SERVICE_NAME`, `nodes` the time of each node's last totals, and
 * `services` the counts of each step, by name. Times are in Unix milliseconds.
 */
export const newHistory = (since) => ({ since, step: FIRST_STEP_MS, counters: new Map(), nodes: new Map(), services: new Map() });

/** Adds the requests since the previous call. `changes` has the totals that have changed, and `nodes` the ids of all measured nodes. */
export function record(history, at, changes, nodes) {
  while (at - history.since >= history.step * STEP_COUNT) compress(history);
  for (const [key, now] of Object.entries(changes)) {
    // A node that does not respond keeps its totals.
    if (!now) continue;
    const [node, service] = key.split("/");
    const old = history.counters.get(key);
    history.counters.set(key, now);
    // A node's first totals are from before the page was opened.
    if (!history.nodes.has(node)) continue;
    // An agent that has restarted counts from zero.
    const base = old && FIELDS.every((field) => old[field] <= now[field]) ? old : total([]);
    spread(history, service, history.nodes.get(node), at, countsOf((field) => now[field] - base[field]));
  }
  const counted = Object.keys(changes).map((key) => key.split("/")[0]);
  for (const node of [...nodes, ...counted]) history.nodes.set(node, at);
}

/** Divides the counts among the steps of a period, which is long if the stream was interrupted. */
function spread(history, service, from, to, counts) {
  if (!history.services.has(service)) history.services.set(service, emptySteps());
  const steps = history.services.get(service);
  const [start, end] = [Math.min(from, to - 1), to].map((time) => Math.max(0, time - history.since) / history.step);
  steps.forEach((step, at) => {
    const share = end > start ? Math.max(0, Math.min(end, at + 1) - Math.max(start, at)) / (end - start) : Number(at === 0);
    for (const field of FIELDS) step[field] += counts[field] * share;
  });
}

function compress(history) {
  history.step *= 2;
  for (const [service, old] of history.services) {
    history.services.set(
      service,
      emptySteps().map((_, at) => total(old.slice(2 * at, 2 * at + 2))),
    );
  }
}

const emptySteps = () => Array.from({ length: STEP_COUNT }, () => total([]));

export const total = (steps) => countsOf((field) => steps.reduce((sum, step) => sum + step[field], 0));
