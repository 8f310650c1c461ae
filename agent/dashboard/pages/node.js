//! The page of a node: its role, load and tasks.

import { html } from "./vendor/preact-htm.js";
import { live } from "./stream.js";
import { Meter, Spark, useLive } from "./parts.js";
import { percent } from "./core/load.js";
import { bytes, compare, rate, short } from "./core/words.js";
import { describeNode } from "./heads.js";
import { Paths } from "./paths.js";
import { Tasks } from "./tasks.js";

export function Node({ name }) {
  useLive("swarm", "load");
  const node = live.model.nodes.find((node) => node.name === name);
  if (!node) return html`<h1>${name}</h1><p>There is no node of this name now.</p><p><a href="/">Show the swarm</a></p>`;
  const load = live.load.nodes[node.id];
  const cells = live.model.cells.filter((cell) => cell.task.node === node.id);
  cells.sort((a, b) => compare(a.name, b.name));
  const isDown = node.state !== "ready";
  return html`
    <div class="title"><h1>${node.name}</h1><p>${describeNode(node)}, ${node.address}</p></div>
    ${isDown && html`<p class="bad" role="status">${node.message || "It does not respond."} ${node.state === "down" ? "Its tasks start on other nodes." : "It gets no new tasks."}</p>`}
    ${load && !isDown && html`<${Load} node=${node} load=${load} />`}
    <div class="sides">
      <div class="main"><${Tasks} cells=${cells} by="service" /></div>
      <aside><${Facts} node=${node} /><${Paths} node=${node} /></aside>
    </div>`;
}

function Load({ node, load }) {
  const samples = live.history.get(node.id);
  return html`<div class="running">
    <div class="figure"><span>CPU <b>${short(load.cpu)}</b> of ${load.cpus}</span>
      <${Spark} samples=${samples} field="cpu" max=${load.cpus} label="CPU in the last three minutes" /></div>
    <div class="figure"><span>Memory <b>${bytes(load.memory)}</b> of ${bytes(load.memory_total)}</span>
      <${Spark} samples=${samples} field="memory" max=${load.memory_total} label="Memory in the last three minutes" /></div>
    <div class="figure"><span>Network</span><p class="number">in <b>${rate(load.received)}</b><br />out <b>${rate(load.sent)}</b></p></div>
    <div class="figure disks"><span>Disks</span>
      ${Object.entries(load.disks || {}).map(([path, disk]) => {
        return html`<${Meter} label=${path} share=${percent(disk.used, disk.total)} text=${`${bytes(disk.total - disk.used)} free`} />`;
      })}
    </div>
  </div>`;
}

function Facts({ node }) {
  const facts = [
    ["Docker Engine", node.engine],
    ["CPUs", node.cpus],
    ["Memory", bytes(node.memory)],
    ...Object.entries(node.labels || {}).map(([name, value]) => [name, value || "set"]),
  ];
  return html`<dl class="facts">${facts.map(([label, value]) => value && html`<div><dt>${label}</dt><dd>${value}</dd></div>`)}</dl>`;
}
