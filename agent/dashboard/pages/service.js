//! The page of a service: its task counts, update progress, requests, tasks, failures, traffic peers and log.

import { html } from "./vendor/preact-htm.js";
import { request, live } from "./stream.js";
import { Advice, Age, Dot, Findings, ServiceName, Spark, useRequest, useLive } from "./parts.js";
import { expectedTasks, findingsOf, isCompleted, isLongRunning, isOld } from "./core/model.js";
import { isJob } from "./core/changes.js";
import { bytes, imageName, nameParts, otherTag, rate, short } from "./core/words.js";
import { Change } from "./change.js";
import { Failures } from "./failures.js";
import { Logs } from "./logs.js";
import { Requests } from "./requests.js";
import { Rule } from "./routes.js";
import { Tasks } from "./tasks.js";

export function Service({ name, query }) {
  useLive("swarm");
  const service = live.model.byName.get(name);
  if (!service) return html`<h1>${name}</h1><p>There is no service of this name now.</p><p><a href="/">Show the swarm</a></p>`;
  const [stack, rest] = nameParts(service);
  const task = query.get("task") || "";
  return html`
    <div class="title"><h1><${Dot} service=${service} /><span class="stack">${stack}</span>${rest}</h1>
      <p>${imageName(service.image)}</p></div>
    <${Running} service=${service} />
    <${Update} service=${service} />
    <${Findings} all=${findingsOf(live.state, service)} />
    <${Explanation} service=${service} />
    <div class="sides">
      <div class="main">
        <${Requests} service=${service} />
        <${Tasks} cells=${service.cells} by="node" chosen=${task} />
        <${Failures} service=${service} />
        <${Logs} key=${service.id} service=${service} task=${task} />
      </div>
      <aside><${Facts} service=${service} /></aside>
    </div>`;
}

function Running({ service }) {
  useLive("load");
  const samples = live.history.get(service.id);
  const now = samples?.at(-1);
  const kinds = { cron: "runs on a schedule", global: service.desired === 0 ? "no node can run it" : "one on each node", "replicated job": "a job", "global job": "a job on each node" };
  const isShort = service.running < expectedTasks(service) && isLongRunning(service);
  const appearance = isShort ? (service.update?.state === "updating" ? "moving" : "short") : "";
  let [count, text] = [service.running, ` of ${expectedTasks(service)} running`];
  if (service.mode === "cron") text = " running now";
  else if (isCompleted(service)) [count, text] = [service.completed, " completed"];
  else if (isJob(service)) [count, text] = [service.completed, ` of ${service.desired} completed, ${service.running} running`];
  return html`<div class="running">
    <p class="big ${appearance}"><b>${count}</b>
      ${text}
      ${kinds[service.mode] && html`<small>${kinds[service.mode]}</small>`}</p>
    ${
      now &&
      html`<div class="figure"><span>CPU <b>${short(now.cpu)}</b></span>
        <${Spark} samples=${samples} field="cpu" max=${0.05} label="CPU in the last three minutes" /></div>
      <div class="figure"><span>Memory <b>${bytes(now.memory)}</b></span>
        <${Spark} samples=${samples} field="memory" label="Memory in the last three minutes" /></div>`
    }
    ${live.state.can_change && html`<${Change} key=${service.id} service=${service} />`}
  </div>`;
}

const UPDATES = {
  updating: "The update is in progress",
  paused: "The update is paused",
  rollback_started: "The rollback is in progress",
  rollback_paused: "The rollback is paused",
};

function Update({ service }) {
  const update = service.update;
  if (!update || !UPDATES[update.state]) return null;
  const isStopped = update.state.endsWith("paused");
  const old = service.cells.find((cell) => isOld(cell.task, service))?.task.image;
  return html`<section class="update ${isStopped ? "stopped" : ""}" role="status">
    <p><strong>${UPDATES[update.state]}</strong>: ${update.done} of ${update.total} tasks are new after <${Age} since=${update.started_at} />
      ${old && html`<br />${imageName(old)} → ${otherTag(service.image, old)}`}
      ${isStopped && update.message && html`<br />${update.message}`}</p>
    <span class="steps">${Array.from({ length: Math.min(update.total, 60) }, (_, at) => html`<i class=${at < update.done ? "done" : ""}></i>`)}</span>
  </section>`;
}

/** The manager's own explanation, when tasks are missing. */
function Explanation({ service }) {
  const needed = isJob(service) ? Math.min(1, expectedTasks(service)) : expectedTasks(service);
  const isShort = service.running < needed && service.mode !== "cron" && service.update?.state !== "updating";
  const load = async () => (isShort ? request(`/skep/explain/${encodeURIComponent(service.name)}`) : []);
  const { value, error } = useRequest(load, [isShort, service.running, service.desired, service.updated_at]);
  const explanations = (value || []).slice(1).filter((one) => one.text);
  if (error) return html`<p class="bad">${`Cannot explain the missing tasks: ${error}`}</p>`;
  if (explanations.length === 0) return null;
  return html`<ul class="findings" aria-label="Why tasks are missing">
    ${explanations.map(
      (one) => html`<li class="warning" key=${one.text}><span class="level">Why</span><span class="what">${one.text}
      ${one.nodes.map((entry) => html`<small>${entry.node}: ${entry.reasons.map((reason) => reason.text).join(", ")}</small>`)}</span>
      <${Advice} advice=${one.advice} /></li>`,
    )}
  </ul>`;
}

function Facts({ service }) {
  useLive("traffic");
  const { networks } = live.state;
  const facts = [
    ["Reached at", [...service.routes.map((route) => html`<${Rule} route=${route} />`), ...service.ports.map((port) => html`<span class="code">${portText(port)}</span>`)]],
    ["Talks with", peersOf(service.name).map((peer) => html`<${Peer} peer=${peer} />`)],
    ["Networks", service.networks.map((id) => html`<span>${networks[id]?.name || id}</span>`)],
    ["Changed", [html`<${Age} since=${service.updated_at} /> ago`]],
    ["Created", [html`<${Age} since=${service.created_at} /> ago`]],
  ];
  const shown = facts.filter(([, values]) => values.length > 0);
  return html`<dl class="facts">${shown.map(([label, values]) => html`<div><dt>${label}</dt>${values.map((value) => html`<dd>${value}</dd>`)}</div>`)}</dl>`;
}

function portText(port) {
  const protocol = port.protocol === "tcp" ? "" : `/${port.protocol}`;
  return `port ${port.published || "of the node's choice"}${protocol} → ${port.target}${port.mode === "host" ? " on its node" : ""}`;
}

/** Returns the service's peers, with the bytes of both directions. */
function peersOf(name) {
  const peers = new Map();
  for (const edge of live.edges) {
    if (edge.from === edge.to || (edge.from !== name && edge.to !== name)) continue;
    const other = edge.from === name ? edge.to : edge.from;
    const peer = peers.get(other) || { other, in: 0, out: 0, dropped: 0, reason: "" };
    peer[edge.from === name ? "out" : "in"] += edge.bytes;
    peer.dropped += edge.dropped;
    peer.reason ||= edge.reason;
    peers.set(other, peer);
  }
  return [...peers.values()];
}

function Peer({ peer }) {
  return html`<${ServiceName} name=${peer.other} />
    <small class="rate">${peer.in > 0 && `in ${rate(peer.in)} `}${peer.out > 0 && `out ${rate(peer.out)}`}</small>
    ${peer.dropped > 0 && html`<small class="bad">${peer.dropped} packets dropped: ${peer.reason}</small>`}`;
}
