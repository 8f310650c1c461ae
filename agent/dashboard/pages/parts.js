//! Components and hooks that several pages share.

import { Component, html, useEffect, useLayoutEffect, useMemo, useState } from "./vendor/preact-htm.js";
import { live, subscribe } from "./stream.js";
import { FULL_PERCENT } from "./core/load.js";
import { age, stateText } from "./core/words.js";

/** Renders the component again on each update of these parts: `swarm`, `clock`, `load` or `traffic`. */
export function useLive(...parts) {
  const [, draw] = useState(0);
  // Subscribe immediately, or updates before the first frame would be missed.
  useLayoutEffect(() => subscribe(() => draw((count) => count + 1), parts), []);
}

/** Wraps a component, so that its parent renders it again only if a property has changed. */
export const memo = (Part) =>
  class extends Component {
    shouldComponentUpdate(next) {
      return Object.keys(next).some((name) => next[name] !== this.props[name]);
    }
    render(properties) {
      return html`<${Part} ...${properties} />`;
    }
  };

/** Returns the result of a request, and its time `at`. Repeats the request whenever `deps` change, and after a lost connection. */
export function useRequest(load, deps) {
  const [result, set] = useState({ value: null, error: "" });
  useEffect(() => {
    let isCurrent = true;
    const keep = (result) => isCurrent && set(result);
    load().then(
      (value) => keep({ value, error: "", at: live.state.at }),
      (error) => keep({ value: null, error: error.message }),
    );
    return () => {
      isCurrent = false;
    };
  }, [...deps, live.connections]);
  return result;
}

/** A shell command with a copy button. */
export function Command({ text }) {
  const [isCopied, set] = useState(false);
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    set(true);
    setTimeout(() => set(false), 1500);
  };
  return html`<span class="command"><code>${text}</code>
    <button onClick=${copy} aria-label=${`Copy: ${text}`}>${isCopied ? "copied" : "copy"}</button></span>`;
}

/** What to do about a problem. Only the commands can be copied. */
export function Advice({ advice }) {
  const { explanation, command, last_resort: last } = advice || {};
  return html`${explanation && html`<span class="advice">${explanation}</span>`}
    ${command && html`<${Command} text=${command} />`}
    ${last && html`<span class="advice">Last resort: ${last.when}. Gives up ${last.gives_up}.</span><${Command} text=${last.command} />`}`;
}

const KINDS = new Set(["job", "cron", "service", "task", "node", "volume", "router", "network", "certificate"]);

/** Turns the names of services, tasks and nodes in a text into links. */
function Linked({ text }) {
  const { byId, byName, nodes, cells } = live.model;
  return text.split(/([\w-][\w.-]*[\w-])/).map((word, at) => {
    // A finding begins with the kind of its object, such as "job", which may be a service's name too.
    if (at % 2 === 0 || (at === 1 && KINDS.has(word))) return word;
    const cell = /\.\d+$/.test(word) && cells.find((cell) => cell.name === word);
    if (cell) return html`<a href=${taskLink(byId.get(cell.task.service).name, word)}>${word}</a>`;
    if (byName.has(word)) return html`<a href=${serviceLink(word)}>${word}</a>`;
    return nodes.some((node) => node.name === word) ? html`<a href=${nodeLink(word)}>${word}</a>` : word;
  });
}

const LEVELS = { error: "Error", warning: "Warning", silenced: "Silenced" };

export function Findings({ all }) {
  if (all.length === 0) return null;
  return html`<ul class="findings" aria-label="What is wrong">
    ${all.map(
      (finding) => html`<li class=${finding.severity} key=${finding.text}>
        <span class="level">${LEVELS[finding.severity]}</span>
        <span class="what"><${Linked} text=${finding.text} /></span>
        <${Advice} advice=${finding.advice} />
      </li>`,
    )}
  </ul>`;
}

/** `share` is in percent. */
export const Meter = ({ label, share, text }) => html`<div class="meter ${label !== "CPU" && share >= FULL_PERCENT ? "full" : ""}">
    <span>${label}</span><span class="track" style=${{ backgroundSize: `${share}% 100%` }}></span>
    <span class="number">${text || `${share} %`}</span>
  </div>`;

/** A sparkline of the last three minutes of a metric. */
export function Spark({ samples, field, max, label }) {
  if (!samples || samples.length < 2) return null;
  const top = Math.max(max || 0, ...samples.map((one) => one[field])) || 1;
  const points = samples.map((one, at) => `${(at + 90 - samples.length) * 3},${(39 - (37 * one[field]) / top).toFixed(1)}`);
  const first = (90 - samples.length) * 3;
  return html`<svg class="spark" viewBox="0 0 267 40" preserveAspectRatio="none" role="img" aria-label=${label}>
    <path class="base" d="M0,40H267" /><path class="area" d=${`M${first},40L${points.join("L")}L267,40Z`} /><path class="line" d=${`M${points.join("L")}`} />
  </svg>`;
}

export function Age({ since }) {
  useLive("clock");
  const title = useMemo(() => new Date(since).toLocaleString(), [since]);
  return html`<time datetime=${new Date(since).toISOString()} title=${title}>${age(live.state.at - since)}</time>`;
}

/** Like `useRequest`, for data that the stream does not update. `refresh` renders the age of the result, and a button that repeats the request. */
export function useRefreshable(load, deps) {
  const [count, setCount] = useState(0);
  const { value, error, at } = useRequest(async () => ({ count, data: await load() }), [...deps, count]);
  const isLoading = !error && value?.count !== count;
  const refresh = html`<button disabled=${isLoading} onClick=${() => setCount(count + 1)}>${isLoading ? "Loading …" : "Refresh"}</button>
    ${at && html`<span class="quiet">Loaded <${Age} since=${at} /> ago</span>`}`;
  return { value: value?.data, error, refresh };
}

/** A dot in the colour of the service's health. */
export const Dot = ({ service }) => html`<i class="dot is-${service?.health || "unknown"}"></i>`;

export const serviceLink = (name) => `/view/services/${encodeURIComponent(name)}`;
export const taskLink = (service, task) => `${serviceLink(service)}?task=${encodeURIComponent(task)}`;
export const nodeLink = (name) => `/view/nodes/${encodeURIComponent(name)}`;

const STATUS_TEXTS = { leaves: "is being stopped", lost: "is on a node that does not respond" };
export const statusText = (cell) => STATUS_TEXTS[cell.appearance] || stateText(cell.task.state);

/** A link to a service by its name; plain text if there is none now. `label` is a shorter text for the link. */
export function ServiceName({ name, label }) {
  const service = live.model.byName.get(name);
  if (!service) return html`<span>${name || "outside"}</span>`;
  return html`<a class="object" href=${serviceLink(name)} aria-label=${label && name}><${Dot} service=${service} />${label || name}</a>`;
}
