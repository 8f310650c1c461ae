//! The page of a service: how many of its tasks run and why not all, its update as it goes, its tasks, whom it talks to, and its log.

import { html } from "./vendor/preact-htm.js";
import { ask, live } from "./stream.js";
import { Age, Dot, Remedy, ServiceName, Spark, useAnswer, useLive } from "./parts.js";
import { isOld } from "./core/model.js";
import { bytes, imageName, nameParts, otherTag, rate, short } from "./core/words.js";
import { Change } from "./change.js";
import { Logs } from "./logs.js";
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
    <${Why} service=${service} />
    <div class="sides">
      <div class="main">
        <${Tasks} cells=${service.cells} by="node" chosen=${task} />
        <${Logs} service=${service} task=${task} />
      </div>
      <aside><${Facts} service=${service} /></aside>
    </div>`;
}

function Running({ service }) {
  useLive("load");
  const past = live.history.get(service.id);
  const now = past?.at(-1);
  const kinds = { cron: "runs by its schedule", global: "one on each node", "replicated job": "a job", "global job": "a job on each node" };
  const isShort = service.running < service.wanted && !/job|cron/.test(service.mode);
  const look = isShort ? (service.update?.state === "updating" ? "moving" : "short") : "";
  return html`<div class="running">
    <p class="big ${look}"><b>${service.running}</b>
      ${service.mode === "cron" ? " running now" : ` of ${service.wanted} run`}
      ${kinds[service.mode] && html`<small>${kinds[service.mode]}</small>`}</p>
    ${
      now &&
      html`<div class="figure"><span>CPU <b>${short(now.cpu)}</b></span>
        <${Spark} past=${past} field="cpu" most=${0.05} label="CPU in the last three minutes" /></div>
      <div class="figure"><span>Memory <b>${bytes(now.memory)}</b></span>
        <${Spark} past=${past} field="memory" label="Memory in the last three minutes" /></div>`
    }
    ${live.state.can_change && html`<${Change} service=${service} />`}
  </div>`;
}

const UPDATES = {
  updating: "The update is under way",
  paused: "The update stopped",
  rollback_started: "The service goes back to what it was",
  rollback_paused: "The way back stopped",
};

function Update({ service }) {
  const update = service.update;
  if (!update || !UPDATES[update.state]) return null;
  const isStopped = update.state.endsWith("paused");
  const old = service.cells.find((cell) => isOld(cell.task, service))?.task.image;
  return html`<section class="update ${isStopped ? "stopped" : ""}" role="status">
    <p><strong>${UPDATES[update.state]}</strong>: ${update.done} of ${update.all} tasks are new after <${Age} since=${update.started_at} />
      ${old && html`<br />${imageName(old)} → ${otherTag(service.image, old)}`}
      ${isStopped && update.message && html`<br />${update.message}`}</p>
    <span class="steps">${Array.from({ length: Math.min(update.all, 60) }, (_, at) => html`<i class=${at < update.done ? "done" : ""}></i>`)}</span>
  </section>`;
}

/** The manager's own explanation, when tasks are missing. */
function Why({ service }) {
  const isShort = service.running < service.wanted && service.mode !== "cron" && service.update?.state !== "updating";
  const load = async () => (isShort ? ask(`/skep/explain/${encodeURIComponent(service.name)}`) : []);
  const { value, error } = useAnswer(load, [isShort, service.running, service.wanted, service.updated_at]);
  const told = (value || []).slice(1).filter((one) => one.text);
  if (error) return html`<p class="bad">${`Why tasks are missing could not be asked: ${error}`}</p>`;
  if (told.length === 0) return null;
  return html`<ul class="findings" aria-label="Why tasks are missing">
    ${told.map(
      (one) => html`<li class="warning" key=${one.text}><span class="level">Why</span><span class="what">${one.text}
      ${one.nodes.map((answer) => html`<small>${answer.node}: ${answer.reasons.map((reason) => reason.text).join(", ")}</small>`)}</span>
      <${Remedy} text=${one.remedy} /></li>`,
    )}
  </ul>`;
}

function Facts({ service }) {
  useLive("traffic");
  const { networks } = live.state;
  const facts = [
    ["Reached at", [...service.hosts, ...service.ports.map(portText)].map((way) => html`<span class="code">${way}</span>`)],
    ["Talks with", talks(service.name).map((talk) => html`<${Talk} talk=${talk} />`)],
    ["Networks", service.networks.map((id) => html`<span>${networks[id]?.name || id}</span>`)],
    ["Changed", [html`<${Age} since=${service.updated_at} /> ago`]],
    ["Created", [html`<${Age} since=${service.created_at} /> ago`]],
  ];
  const shown = facts.filter(([, values]) => values.length > 0);
  return html`<dl class="facts">${shown.map(([word, values]) => html`<div><dt>${word}</dt>${values.map((value) => html`<dd>${value}</dd>`)}</div>`)}</dl>`;
}

function portText(port) {
  const protocol = port.protocol === "tcp" ? "" : `/${port.protocol}`;
  return `port ${port.published || "of the node's choice"}${protocol} → ${port.target}${port.mode === "host" ? " on its node" : ""}`;
}

/** Each service that this one talks with, with the bytes of both ways. */
function talks(name) {
  const talks = new Map();
  for (const edge of live.edges) {
    if (edge.from === edge.to || (edge.from !== name && edge.to !== name)) continue;
    const other = edge.from === name ? edge.to : edge.from;
    const talk = talks.get(other) || { other, in: 0, out: 0, dropped: 0, reason: "" };
    talk[edge.from === name ? "out" : "in"] += edge.bytes;
    talk.dropped += edge.dropped;
    talk.reason ||= edge.reason;
    talks.set(other, talk);
  }
  return [...talks.values()];
}

function Talk({ talk }) {
  return html`<${ServiceName} name=${talk.other} />
    <small class="rate">${talk.in > 0 && `in ${rate(talk.in)} `}${talk.out > 0 && `out ${rate(talk.out)}`}</small>
    ${talk.dropped > 0 && html`<small class="bad">${talk.dropped} packets dropped: ${talk.reason}</small>`}`;
}
