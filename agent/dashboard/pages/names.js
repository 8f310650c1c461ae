//! The rows of the picture: each service with its name, how many of its tasks run, and its update.

import { html } from "./vendor/preact-htm.js";
import { expectedTasks, isCompleted } from "./core/model.js";
import { nameParts } from "./core/words.js";
import { serviceLink, memo } from "./parts.js";

export function Names({ plan, model, highlighted }) {
  return plan.rows.map((row, at) => {
    const service = model.services[at];
    return html`<${Row} key=${row.id} service=${service} top=${row.y} height=${row.height} margin=${plan.margin} left=${plan.left} isHighlighted=${highlighted === row.id} />`;
  });
}

const Row = memo(({ service, top, height, margin, left, isHighlighted }) => {
  const style = { top: `${top}px`, height: `${height}px`, "--margin": `${margin}px`, "--left": `${left}px` };
  return html`<div class="row ${isHighlighted ? "lit" : ""}" style=${style} data-service=${service.id}><${Name} service=${service} /></div>`;
});

function Name({ service }) {
  const [stack, name] = nameParts(service);
  const update = service.update;
  const isMoving = update && /^(updating|rollback_started)$/.test(update.state);
  const isPaused = update && /paused$/.test(update.state);
  const share = isMoving && update.total > 0 ? update.done / update.total : 0;
  return html`<a class="name" href=${serviceLink(service.name)} title=${service.name}>
    <span class="word"><span class="stack">${stack}</span>${name}</span>
    ${isPaused && html`<em class="bad" title="The update is paused">paused</em>`}
    ${isMoving && html`<em>${update.state === "updating" ? "updating" : "rolling back"}</em>`}
    <${Count} service=${service} />
    ${isMoving && html`<i class="progress" style=${{ "--share": `${share * 100}%` }}></i>`}
  </a>`;
}

export function Count({ service }) {
  if (service.mode === "cron") return html`<span class="count">${service.running > 0 ? "running" : "cron"}</span>`;
  if (service.mode.endsWith("job")) return html`<span class="count">job</span>`;
  if (isCompleted(service)) return html`<span class="count">completed</span>`;
  const isShort = service.running < expectedTasks(service);
  const appearance = isShort ? (service.update?.state === "updating" ? "moving" : "short") : "";
  return html`<span class="count ${appearance}">${service.running}<span>/${expectedTasks(service)}</span></span>`;
}
