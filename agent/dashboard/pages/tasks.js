//! A list of tasks with their state, load and errors: of a service (`by="node"`) or of a node (`by="service"`).

import { html, useState } from "./vendor/preact-htm.js";
import { live } from "./stream.js";
import { Age, statusText, nodeLink, serviceLink, taskLink, useLive } from "./parts.js";
import { isOld, taskHealth } from "./core/model.js";
import { bytes, otherTag, short } from "./core/words.js";

/** Limits the list, so that the content below it stays visible. */
const MAX_ROWS = 12;

/** Tasks that need attention are always shown. */
export function Tasks({ cells: all, by, chosen }) {
  useLive("load");
  const [isExpanded, showAll] = useState(false);
  if (all.length === 0) return html`<p class="quiet">No task is here now.</p>`;
  const healthy = all.filter((cell) => cell.appearance === "runs" && !cell.failure && cell.name !== chosen);
  const hidden = new Set(isExpanded || all.length <= MAX_ROWS + 3 ? [] : healthy.slice(Math.max(0, MAX_ROWS - (all.length - healthy.length))));
  const cells = all.filter((cell) => !hidden.has(cell));
  const hasLimits = cells.some((cell) => live.load.tasks[cell.task.id]?.limit);
  return html`<table class="tasks"><caption class="unseen">Tasks</caption>
    <thead><tr><th>Task</th><th>${by === "node" ? "Node" : "Service"}</th><th>State</th>
      <th class="number">CPU</th><th class="number">Memory</th>${hasLimits && html`<th class="number">Limit</th>`}</tr></thead>
    <tbody>${cells.map((cell) => html`<${Task} key=${cell.key} cell=${cell} by=${by} hasLimits=${hasLimits} isChosen=${cell.name === chosen} />`)}</tbody>
  </table>
  ${hidden.size > 0 && html`<button class="more" onClick=${() => showAll(true)}>Show ${hidden.size} more running tasks</button>`}`;
}

function Task({ cell, by, hasLimits, isChosen }) {
  const { task, failure } = cell;
  const service = live.model.byId.get(task.service);
  const load = live.load.tasks[task.id];
  const node = live.state.nodes[task.node];
  const address = isChosen ? serviceLink(service.name) : taskLink(service.name, cell.name);
  const link =
    by === "node"
      ? node && html`<a href=${nodeLink(node.name)}>${node.name}</a>`
      : html`<a href=${serviceLink(service.name)}>${service.name}</a>`;
  const error =
    cell.appearance === "failed" ? task.message || task.state : failure && `The previous task failed: ${failure.message || failure.state}`;
  return html`<tr class="${cell.appearance} ${isChosen ? "chosen" : ""}">
    <th scope="row"><a href=${address} aria-current=${isChosen ? "true" : null}><i class="still is-${taskHealth(service)} ${cell.appearance}"></i>${cell.name}</a></th>
    <td>${link || "none yet"}</td>
    <td>${statusText(cell)}, <${Age} since=${task.since} />${isOld(task, service) && html`<span class="quiet">, still ${otherTag(task.image, service.image)}</span>`}
      ${cell.appearance === "starts" && task.message && html`<small>${task.message}</small>`}
      ${error && html`<small class="bad">${error}</small>`}</td>
    <td class="number" data-word="CPU">${load ? short(load.cpu) : ""}</td>
    <td class="number">${load ? bytes(load.memory) : ""}</td>
    ${hasLimits && html`<td class="number quiet" data-word="limit">${load?.limit ? bytes(load.limit) : ""}</td>`}
  </tr>`;
}
