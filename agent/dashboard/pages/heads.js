//! The picture's column headers: each node's name, role and load.

import { html } from "./vendor/preact-htm.js";
import { MIN_NAMED_WIDTH, MIN_HORIZONTAL_WIDTH, MIN_LABELED_WIDTH } from "./core/layout.js";
import { FULL_PERCENT, isFull, loadText, usageOf } from "./core/load.js";
import { live } from "./stream.js";
import { Meter, nodeLink, memo, useLive } from "./parts.js";
import { plural } from "./core/words.js";

export function Heads({ plan, model }) {
  useLive("load");
  const width = plan.columns[0]?.width || 0;
  const kind = width >= MIN_LABELED_WIDTH ? "wide" : width >= MIN_HORIZONTAL_WIDTH ? "medium" : width >= MIN_NAMED_WIDTH ? "upright" : "bare";
  return html`<div class="heads ${kind}" style=${{ paddingLeft: `${plan.left}px` }}>
    ${plan.columns.map(({ id, width }) => {
      const node = model.nodesById.get(id);
      const { cpu, memory, disk } = usageOf(node, live.load.nodes[id]);
      return node
        ? html`<${Head} key=${id} node=${node} width=${width} cpu=${cpu} memory=${memory} disk=${disk} />`
        : html`<${NoNode} key="none" width=${width} waiting=${model.cells.filter((cell) => !cell.task.node).length} />`;
    })}
  </div>`;
}

const columnStyle = (x, width) => ({ left: `${x}px`, width: `${width}px` });

const NoNode = ({ width, waiting }) => html`<div class="head waits" style=${{ width }}>
  <strong>no node yet</strong><small>${width >= MIN_HORIZONTAL_WIDTH && plural(waiting, "pending task")}</small></div>`;

/** `cpu`, `memory` and `disk` are the usage in percent, if known. */
const Head = memo(({ node, width, cpu, memory, disk }) => {
  const usage = { cpu, memory, disk };
  const appearance = appearanceOf(node) || (isFull(usage) ? "full" : "");
  const title = [`${node.name}: ${describeNode(node)}`, loadText(usage)].filter(Boolean).join(", ");
  const name = html`<a href=${nodeLink(node.name)} title=${title}>${node.name}</a>`;
  if (width < MIN_HORIZONTAL_WIDTH) {
    return html`<div class="head ${appearance}" style=${{ width }}>${(width >= MIN_NAMED_WIDTH || appearance) && name}
      <span class="pillar" style=${{ backgroundSize: `100% ${cpu || 0}%` }} title=${title}></span></div>`;
  }
  const full = disk >= FULL_PERCENT && html`<b class="bad">${width < MIN_LABELED_WIDTH ? "full" : `disk ${disk} %`}</b>, `;
  return html`<div class="head ${appearance}" style=${{ width }}>${name}<small>${full}${describeNode(node)}</small>
    ${cpu !== undefined && html`<${Meter} label="CPU" share=${cpu} /><${Meter} label="Memory" share=${memory} />`}</div>`;
});

/** A background band behind the cells of each node. */
export function Bands({ plan, model, highlighted }) {
  return plan.columns.map(({ id, x, width }) => {
    const node = model.nodesById.get(id);
    const appearance = node ? appearanceOf(node) : "idle";
    return html`<${Band} key=${id || "none"} x=${x} width=${width} appearance=${appearance} isHighlighted=${highlighted === id} isNarrow=${width < MIN_HORIZONTAL_WIDTH} />`;
  });
}

const Band = memo(
  ({ x, width, appearance, isHighlighted, isNarrow }) =>
    html`<i class="band ${appearance} ${isHighlighted ? "lit" : ""} ${isNarrow ? "narrow" : ""}" style=${columnStyle(x, width - (isNarrow ? 1 : 8))}></i>`,
);

export const isDown = (node) => node.state !== "ready" && node.state !== "unknown";

const appearanceOf = (node) => (isDown(node) ? "down" : node.state === "unknown" || node.availability !== "active" ? "idle" : "");

/** Describes a node's state, or else its role and availability. */
export function describeNode(node) {
  if (node.state !== "ready") return node.state === "down" ? "down" : `state ${node.state}`;
  const role = node.is_leader ? "leader" : node.role;
  if (node.availability === "drain") return `${role}, drained`;
  return node.availability === "pause" ? `${role}, paused` : role;
}
