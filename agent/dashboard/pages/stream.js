//! The page's only source of live data: logs in, reads the stream of the swarm, and tells the parts of the page when something changed.
//! Also all other requests to the manager.

import { derive } from "./core/model.js";

/** How many loads are remembered, one every two seconds. */
const REMEMBERED = 90;
/** A page in the background costs the manager nothing after this time. */
const HIDDEN = 60000;
/** From the end of a stream to the next one. */
const AGAIN = 1500;
/** Where the browser keeps the token. Unlike cookies, this is not sent to the services that answer on other ports of the host. */
const TOKEN = "token";

/** `status`: `connecting`, `live`, `lost`, or `login` when the session is over. */
export const live = {
  status: "connecting",
  refusal: "",
  state: null,
  model: null,
  load: { nodes: {}, tasks: {} },
  history: new Map(),
  edges: [],
};

/** Each reader with the parts of the news that it wants. */
const readers = new Map();
/** What readers are told before the next frame. */
const news = new Set();
/** Who talks to whom, by both names. */
let edges = {};
/** Ends the stream. */
let stop = new AbortController();
let hiddenTimer = 0;

/** Calls `reader` before the next frame after each change of these parts (`swarm`, `load` or `traffic`); answers how to end that. */
export function subscribe(reader, parts) {
  readers.set(reader, parts);
  return () => readers.delete(reader);
}

function tell(part) {
  news.add(part);
  if (news.size > 1) return;
  requestAnimationFrame(() => {
    const told = new Set(news);
    news.clear();
    for (const [reader, parts] of [...readers]) if (parts.some((part) => told.has(part))) reader();
  });
}

/** Keeps the token of the address, then follows the swarm. */
export function begin() {
  const token = location.hash.slice(1);
  if (token) {
    history.replaceState(null, "", location.pathname + location.search);
    localStorage.setItem(TOKEN, token);
  }
  connect();
  document.addEventListener("visibilitychange", rest);
}

/** Ends the session of this browser. */
export const leave = () => refuse("You are logged out.");

function refuse(text) {
  localStorage.removeItem(TOKEN);
  live.status = "login";
  live.refusal = text;
  stop.abort();
  tell("swarm");
}

/** Follows the stream, again and again until it is stopped. */
async function connect() {
  if (!localStorage.getItem(TOKEN)) return refuse("");
  stop = new AbortController();
  const { signal } = stop;
  while (!signal.aborted) {
    try {
      await read((await open("/skep/watch", undefined, signal)).body);
    } catch (error) {
      if (!signal.aborted) console.warn(`The stream ended: ${error.message}`);
    }
    if (signal.aborted) return;
    live.status = "lost";
    tell("swarm");
    await new Promise((resolve) => setTimeout(resolve, AGAIN));
  }
}

/** Server-sent events. `EventSource` could not send the token. */
async function read(body) {
  const parts = { all, change, load, traffic };
  const stream = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await stream.read();
    if (done) return;
    const events = (rest + value).split("\n\n");
    rest = events.pop();
    for (const event of events) {
      const [, name, data] = /^event: (.*)\ndata: (.*)$/.exec(event);
      parts[name](JSON.parse(data));
    }
  }
}

function rest() {
  clearTimeout(hiddenTimer);
  if (document.hidden) hiddenTimer = setTimeout(() => stop.abort(), HIDDEN);
  else if (stop.signal.aborted && live.status !== "login") connect();
}

/** The first event of a stream. All others say only what has changed since. */
function all(state) {
  live.load = { nodes: {}, tasks: {} };
  live.edges = [];
  edges = {};
  show(state);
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
  tell("swarm");
}

/** `null` stands for what is gone. */
function merge(objects, changes) {
  for (const [id, value] of Object.entries(changes || {})) {
    if (value === null) delete objects[id];
    else objects[id] = value;
  }
  return objects;
}

function load({ nodes, tasks }) {
  const load = { nodes: merge(live.load.nodes, nodes), tasks: merge(live.load.tasks, tasks) };
  live.load = load;
  const services = {};
  for (const [id, task] of Object.entries(load.tasks)) {
    const service = live.state?.tasks[id]?.service;
    if (service) (services[service] ??= { cpu: 0, memory: 0 }).cpu += task.cpu;
    if (service) services[service].memory += task.memory;
  }
  for (const [id, one] of [...Object.entries(load.nodes), ...Object.entries(services)]) {
    const past = live.history.get(id) || [];
    past.push({ cpu: one.cpu, memory: one.memory });
    if (past.length > REMEMBERED) past.shift();
    live.history.set(id, past);
  }
  tell("load");
}

function traffic(changes) {
  live.edges = Object.values(merge(edges, changes.edges));
  tell("traffic");
}

async function messageOf(answer) {
  const text = await answer.text();
  try {
    return JSON.parse(text).message || text;
  } catch {
    return text || `the manager answered ${answer.status}`;
  }
}

/** A request to the manager's API, with its answer's JSON. Errors have the manager's own text. */
export async function ask(path, body) {
  const answer = await open(path, body);
  const text = await answer.text();
  return text ? JSON.parse(text) : null;
}

/** As `ask`, with the answer as it comes. `signal` ends it. */
export async function open(path, body, signal) {
  const options = { signal, headers: { Authorization: `Bearer ${localStorage.getItem(TOKEN)}` } };
  if (body !== undefined) {
    options.method = "POST";
    options.headers["Content-Type"] = "application/json";
    options.body = JSON.stringify(body);
  }
  const answer = await fetch(`/api${path}`, options);
  if (answer.ok) return answer;
  const message = await messageOf(answer);
  if (answer.status === 401) refuse(message);
  throw new Error(message);
}
