//! A list of tasks with their state, load and errors: of a service (`by="node"`) or of a node (`by="service"`).

import { html, useState } from "./vendor/preact-htm.js";
import { live } from "./stream.js";
import { Age, lookText, nodeLink, serviceLink, taskLink, useLive } from "./parts.js";
import { isOld } from "./core/model.js";
import { bytes, otherTag, short } from "./core/words.js";

/** So that what follows the list stays in sight. */
const FEW = 12;

/** Those that need attention are shown in any case. */
export function Tasks({ cells: all, by, chosen }) {
  useLive("load");
  const [isWhole, showAll] = useState(false);
  if (all.length === 0) return html`<p class="quiet">No task is here now.</p>`;
  const calm = all.filter((cell) => cell.look === "runs" && !cell.failure && cell.name !== chosen);
  const left = new Set(isWhole || all.length <= FEW + 3 ? [] : calm.slice(Math.max(0, FEW - (all.length - calm.length))));
  const cells = all.filter((cell) => !left.has(cell));
  const hasLimits = cells.some((cell) => live.load.tasks[cell.task.id]?.limit);
  return html`<table class="tasks"><caption class="unseen">Tasks</caption>
    <thead><tr><th>Task</th><th>${by === "node" ? "Node" : "Service"}</th><th>State</th>
      <th class="number">CPU</th><th class="number">Memory</th>${hasLimits && html`<th class="number">Limit</th>`}</tr></thead>
    <tbody>${cells.map((cell) => html`<${Task} key=${cell.key} cell=${cell} by=${by} hasLimits=${hasLimits} isChosen=${cell.name === chosen} />`)}</tbody>
  </table>
  ${left.size > 0 && html`<button class="more" onClick=${() => showAll(true)}>Show ${left.size} more that run</button>`}`;
}

function Task({ cell, by, hasLimits, isChosen }) {
  const { task, failure } = cell;
  const service = live.model.byId.get(task.service);
  const load = live.load.tasks[task.id];
  const node = live.state.nodes[task.node];
  const address = isChosen ? serviceLink(service.name) : taskLink(service.name, cell.name);
  const place =
    by === "node"
      ? node && html`<a href=${nodeLink(node.name)}>${node.name}</a>`
      : html`<a href=${serviceLink(service.name)}>${service.name}</a>`;
  const error =
    cell.look === "failed" ? task.message || task.state : failure && `The one before failed: ${failure.message || failure.state}`;
  return html`<tr class="${cell.look} ${isChosen ? "chosen" : ""}">
    <th scope="row"><a href=${address} aria-current=${isChosen ? "true" : null}><i class="still c${service.colour} ${cell.look}"></i>${cell.name}</a></th>
    <td>${place || "none yet"}</td>
    <td>${lookText(cell)}, <${Age} since=${task.since} />${isOld(task, service) && html`<span class="quiet">, still ${otherTag(task.image, service.image)}</span>`}
      ${cell.look === "starts" && task.message && html`<small>${task.message}</small>`}
      ${error && html`<small class="bad">${error}</small>`}</td>
    <td class="number" data-word="CPU">${load ? short(load.cpu) : ""}</td>
    <td class="number">${load ? bytes(load.memory) : ""}</td>
    ${hasLimits && html`<td class="number quiet" data-word="limit">${load?.limit ? bytes(load.limit) : ""}</td>`}
  </tr>`;
}
