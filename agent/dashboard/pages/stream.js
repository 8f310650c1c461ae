//! The page's only source of live data. Logs in, reads the swarm's event stream, and notifies subscribers.
//! Also sends all other requests to the manager.

import { derive } from "./core/model.js";
import { newHistory, record } from "./core/requests.js";
import { announceLogout, confirmToken, currentToken, dropToken, onLogout, takeLink } from "./session.js";

/** The number of load samples to keep, one every two seconds. */
const MAX_SAMPLES = 90;
/** A background page closes its stream after this time. */
const HIDDEN_TIMEOUT_MS = 60000;
/** The delay before reconnecting. */
const RECONNECT_DELAY_MS = 1500;
/** A stream that is silent for this long is lost. The manager sends a heartbeat every two seconds. */
const SILENCE_TIMEOUT_MS = 9000;

/** `status`: `connecting`, `live`, `lost`, or `login` when the session is over. `connections` counts the streams that have started. */
export const live = {
  status: "connecting",
  connections: 0,
  errorMessage: "",
  state: null,
  model: null,
  load: { nodes: {}, tasks: {} },
  history: new Map(),
  requests: newHistory(Date.now()),
  edges: [],
};

/** Maps each subscriber to the parts that it follows. */
const subscribers = new Map();
/** The changed parts to announce before the next frame. */
const pending = new Set();
/** Traffic edges, keyed by both names. */
let edges = {};
/** Ends the stream. */
let stop = new AbortController();
let hiddenTimer = 0;

/**
 * Calls `subscriber` before the next frame after one of these parts changes: `swarm`, `clock`, `load` or `traffic`.
 * Returns a function that unsubscribes.
 */
export function subscribe(subscriber, parts) {
  subscribers.set(subscriber, parts);
  return () => subscribers.delete(subscriber);
}

function notify(part) {
  pending.add(part);
  if (pending.size > 1) return;
  requestAnimationFrame(() => {
    const changed = new Set(pending);
    pending.clear();
    for (const [subscriber, parts] of [...subscribers]) if (parts.some((part) => changed.has(part))) subscriber();
  });
}

/** Connects with the token of the link, and again whenever the user opens another link in this tab. */
export function start() {
  takeLink();
  connect();
  addEventListener("hashchange", () => takeLink() && connect());
  document.addEventListener("visibilitychange", onVisibilityChange);
  onLogout(() => endSession("You are logged out."));
}

/** Ends the sessions of all tabs. */
export function logOut() {
  announceLogout();
  endSession("You are logged out.");
}

function endSession(text) {
  dropToken();
  stop.abort();
  live.errorMessage = text;
  setStatus("login");
}

function disconnect() {
  stop.abort();
  if (live.status === "live") setStatus("lost");
}

function setStatus(status) {
  live.status = status;
  notify("swarm");
}

/** Reads the stream, and reconnects until it is stopped. */
async function connect() {
  if (!currentToken()) return endSession("");
  stop.abort();
  stop = new AbortController();
  const { signal } = stop;
  if (live.status === "login") setStatus(live.state ? "lost" : "connecting");
  while (!signal.aborted) {
    // A connection through a relay stays open when the manager dies.
    const silence = new AbortController();
    let timer = 0;
    const restartTimer = () => {
      clearTimeout(timer);
      timer = setTimeout(() => silence.abort(new Error("the manager is silent")), SILENCE_TIMEOUT_MS);
    };
    restartTimer();
    try {
      const response = await open("/skep/watch", undefined, AbortSignal.any([signal, silence.signal]));
      await read(response.body, restartTimer);
    } catch (error) {
      if (!signal.aborted) console.warn(`The stream ended: ${error.message}`);
    }
    clearTimeout(timer);
    if (signal.aborted) return;
    setStatus("lost");
    await new Promise((resolve) => setTimeout(resolve, RECONNECT_DELAY_MS));
  }
}

/** Server-sent events. `EventSource` could not send the token. */
async function read(body, onData) {
  const parts = { snapshot, change, heartbeat, load, traffic };
  const stream = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await stream.read();
    if (done) return;
    onData();
    const events = (rest + value).split("\n\n");
    rest = events.pop();
    for (const event of events) {
      const [, name, data] = /^event: (.*)\ndata: (.*)$/.exec(event);
      parts[name](JSON.parse(data));
    }
  }
}

function onVisibilityChange() {
  clearTimeout(hiddenTimer);
  if (document.hidden) hiddenTimer = setTimeout(disconnect, HIDDEN_TIMEOUT_MS);
  else if (stop.signal.aborted && live.status !== "login") connect();
}

/** Handles the first event of a stream. Later events are deltas. */
function snapshot(state) {
  live.load = { nodes: {}, tasks: {} };
  live.edges = [];
  live.connections += 1;
  edges = {};
  confirmToken();
  show(state);
}

/** Advances the manager's clock, by which the page shows ages. */
function heartbeat({ at }) {
  live.state.at = at;
  if (live.model.slots.values().some((slot) => slot.until <= at)) show(live.state);
  notify("clock");
}

function change({ at, swarm, ...maps }) {
  const { state } = live;
  for (const [name, changes] of Object.entries(maps)) merge(state[name], changes);
  show(Object.assign(state, { at, swarm: swarm || state.swarm }));
}

function show(state) {
  live.state = state;
  live.status = "live";
  live.model = derive(state, live.model);
  notify("swarm");
  notify("clock");
}

/** A `null` value deletes the object. */
function merge(objects, changes) {
  for (const [id, value] of Object.entries(changes || {})) {
    if (value === null) delete objects[id];
    else objects[id] = value;
  }
  return objects;
}

function load({ nodes, tasks, requests }) {
  const load = { nodes: merge(live.load.nodes, nodes), tasks: merge(live.load.tasks, tasks) };
  live.load = load;
  record(live.requests, Date.now(), requests || {}, Object.keys(load.nodes));
  const services = {};
  for (const [id, task] of Object.entries(load.tasks)) {
    const service = live.state?.tasks[id]?.service;
    if (service) (services[service] ??= { cpu: 0, memory: 0 }).cpu += task.cpu;
    if (service) services[service].memory += task.memory;
  }
  for (const [id, one] of [...Object.entries(load.nodes), ...Object.entries(services)]) {
    const samples = live.history.get(id) || [];
    samples.push({ cpu: one.cpu, memory: one.memory });
    if (samples.length > MAX_SAMPLES) samples.shift();
    live.history.set(id, samples);
  }
  notify("load");
}

function traffic(changes) {
  live.edges = Object.values(merge(edges, changes.edges));
  notify("traffic");
}

async function messageOf(response) {
  const text = await response.text();
  try {
    return JSON.parse(text).message || text;
  } catch {
    return text || `the manager returned ${response.status}`;
  }
}

/** Calls the manager's API, and returns the parsed response. Errors carry the manager's message. */
export async function request(path, body) {
  const response = await open(path, body);
  const text = await response.text();
  return text ? JSON.parse(text) : null;
}

/** Like `request`, but returns the raw response. `signal` aborts it. */
export async function open(path, body, signal) {
  const token = currentToken();
  const options = { signal, headers: { Authorization: `Bearer ${token}` } };
  if (body !== undefined) {
    options.method = "POST";
    options.headers["Content-Type"] = "application/json";
    options.body = JSON.stringify(body);
  }
  const response = await fetch(`/api${path}`, options);
  if (response.ok) return response;
  const message = await messageOf(response);
  if (response.status === 401 && token === currentToken()) endSession(message);
  throw new Error(message);
}
