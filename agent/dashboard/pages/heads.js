//! The heads of the picture's columns: each node with its name, its part in the swarm, and how busy it is.

import { html } from "./vendor/preact-htm.js";
import { NAMELESS, UPRIGHT, WORDLESS } from "./core/layout.js";
import { FULL, isFull, loadText, sharesOf } from "./core/load.js";
import { live } from "./stream.js";
import { Meter, nodeLink, steady, useLive } from "./parts.js";
import { plural } from "./core/words.js";

export function Heads({ plan, model }) {
  useLive("load");
  const width = plan.columns[0]?.width || 0;
  const kind = width >= WORDLESS ? "wide" : width >= UPRIGHT ? "medium" : width >= NAMELESS ? "upright" : "bare";
  return html`<div class="heads ${kind}">
    ${plan.columns.map(({ id, x, width }) => {
      const node = model.nodesById.get(id);
      const { cpu, memory, disk } = sharesOf(node, live.load.nodes[id]);
      return node
        ? html`<${Head} key=${id} node=${node} x=${x} width=${width} cpu=${cpu} memory=${memory} disk=${disk} />`
        : html`<${NoNode} key="none" x=${x} width=${width} waiting=${model.cells.filter((cell) => !cell.task.node).length} />`;
    })}
  </div>`;
}

const placeOf = (x, width) => ({ left: `${x}px`, width: `${width}px` });

const NoNode = ({ x, width, waiting }) => html`<div class="head waits" style=${placeOf(x, width)}>
  <strong>no node yet</strong><small>${width >= UPRIGHT && plural(waiting, "task waits", "tasks wait")}</small></div>`;

/** `cpu`, `memory` and `disk`: percents in use, if they are known. */
const Head = steady(({ node, x, width, cpu, memory, disk }) => {
  const shares = { cpu, memory, disk };
  const look = lookOf(node) || (isFull(shares) ? "full" : "");
  const title = [`${node.name}: ${wordsOf(node)}`, loadText(shares)].filter(Boolean).join(", ");
  const name = html`<a href=${nodeLink(node.name)} title=${title}>${node.name}</a>`;
  if (width < UPRIGHT) {
    return html`<div class="head ${look}" style=${placeOf(x, width)}>${(width >= NAMELESS || look) && name}
      <span class="pillar" style=${{ backgroundSize: `100% ${cpu || 0}%` }} title=${title}></span></div>`;
  }
  const full = disk >= FULL && html`<b class="bad">${width < WORDLESS ? "full" : `disk ${disk} %`}</b>, `;
  return html`<div class="head ${look}" style=${placeOf(x, width)}>${name}<small>${full}${wordsOf(node)}</small>
    ${cpu !== undefined && html`<${Meter} word="CPU" share=${cpu} /><${Meter} word="Memory" share=${memory} />`}</div>`;
});

/** A quiet band behind the cells of each node. */
export function Bands({ plan, model, lit }) {
  return plan.columns.map(({ id, x, width }) => {
    const node = model.nodesById.get(id);
    const look = node ? lookOf(node) : "idle";
    return html`<${Band} key=${id || "none"} x=${x} width=${width} look=${look} isLit=${lit === id} isNarrow=${width < UPRIGHT} />`;
  });
}

const Band = steady(
  ({ x, width, look, isLit, isNarrow }) =>
    html`<i class="band ${look} ${isLit ? "lit" : ""} ${isNarrow ? "narrow" : ""}" style=${placeOf(x, width - (isNarrow ? 1 : 8))}></i>`,
);

const lookOf = (node) => (node.state !== "ready" ? "down" : node.availability !== "active" ? "idle" : "");

/** What is special about a node, the most urgent first. */
export function wordsOf(node) {
  if (node.state !== "ready") return node.state === "down" ? "down" : `state ${node.state}`;
  const role = node.is_leader ? "leader" : node.role;
  if (node.availability === "drain") return `${role}, drained`;
  return node.availability === "pause" ? `${role}, paused` : role;
}
