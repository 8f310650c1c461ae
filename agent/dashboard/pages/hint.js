//! The tooltip of a hovered or focused cell.

import { html } from "./vendor/preact-htm.js";
import { positionOf } from "./core/layout.js";
import { isOld } from "./core/model.js";
import { bytes, imageName, short } from "./core/words.js";
import { live } from "./stream.js";
import { Age, Dot, statusText, useLive } from "./parts.js";

const WIDTH = 270;

export function Hint({ cell, model, plan, width }) {
  useLive("load");
  const position = positionOf(plan, cell);
  if (!position) return null;
  const { task, failure } = cell;
  const node = model.nodesById.get(task.node);
  const load = live.load.tasks[task.id];
  const left = Math.max(0, Math.min(position.x + plan.size + 8, width - WIDTH));
  const style = { left: `${left}px`, top: `${position.y + plan.size + 6}px` };
  const text = task.message || "";
  const service = model.byId.get(task.service);
  return html`<div class="hint" role="tooltip" style=${style}>
    <strong><${Dot} service=${service} />${cell.name}</strong>
    <p>${statusText(cell)}${node && cell.appearance !== "lost" ? ` on ${node.name}` : ""}, <${Age} since=${task.since} /></p>
    ${load && html`<p class="figures">CPU ${short(load.cpu)} · ${bytes(load.memory)}${load.limit ? ` of ${bytes(load.limit)}` : ""}</p>`}
    ${isOld(task, service) && html`<p>Still has ${imageName(task.image)}</p>`}
    ${text && html`<p class=${cell.appearance === "failed" ? "bad" : ""}>${text}</p>`}
    ${failure && failure !== task && html`<p class="bad">The previous task failed: ${failure.message || failure.state}</p>`}
  </div>`;
}
