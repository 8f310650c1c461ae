//! The page of all nodes and their usage. A click on a column header sorts by it.

import { html, useState } from "./vendor/preact-htm.js";
import { live } from "./stream.js";
import { FULL_PERCENT, usageOf } from "./core/load.js";
import { nodeLink, useLive } from "./parts.js";
import { describeNode, isDown } from "./heads.js";

const COLUMNS = { name: "Node", cpu: "CPU", memory: "Memory", disk: "Fullest disk", tasks: "Tasks" };

export function Nodes() {
  useLive("swarm", "load");
  const [by, sort] = useState("name");
  const rows = rowsOf(live.model, live.load);
  if (by !== "name") rows.sort((a, b) => (b[by] ?? -1) - (a[by] ?? -1));
  return html`<div class="title"><h1>Nodes</h1><p>How busy and how full they are.</p></div>
    <table class="nodes"><caption class="unseen">Nodes</caption>
      <thead><tr>${Object.entries(COLUMNS).map(([field, label]) => {
        const order = by === field ? (field === "name" ? "ascending" : "descending") : null;
        return html`<th class=${field} aria-sort=${order}><button onClick=${() => sort(field)}>${label}</button></th>`;
      })}</tr></thead>
      <tbody>${rows.map((row) => html`<${Row} key=${row.node.id} row=${row} />`)}</tbody>
    </table>`;
}

function rowsOf(model, load) {
  const counts = new Map();
  for (const { task, appearance } of model.cells) {
    if (appearance === "runs" || appearance === "starts") counts.set(task.node, (counts.get(task.node) || 0) + 1);
  }
  return model.nodes.map((node) => ({ node, tasks: node.state === "unknown" ? undefined : counts.get(node.id) || 0, ...usageOf(node, load.nodes[node.id]) }));
}

const Row = ({ row: { node, cpu, memory, disk, tasks } }) => html`<tr class=${isDown(node) ? "down" : ""}>
  <th scope="row"><a href=${nodeLink(node.name)}>${node.name}</a><small>${describeNode(node)}</small></th>
  <${Share} share=${cpu} /><${Share} share=${memory} max=${FULL_PERCENT} /><${Share} share=${disk} max=${FULL_PERCENT} />
  <td class="tasks">${tasks ?? "unknown"}</td></tr>`;

const Share = ({ share, max }) =>
  share === undefined
    ? html`<td></td>`
    : html`<td class="share ${share >= max ? "full" : ""}"><span class="track" style=${{ backgroundSize: `${share}% 100%` }}></span>${share} %</td>`;
