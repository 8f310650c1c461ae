//! The rows of the picture: each service with its name, how many of its tasks run, and its update.

import { html } from "./vendor/preact-htm.js";
import { isJob } from "./core/changes.js";
import { headingId } from "./core/layout.js";
import { expectedTasks, isCompleted } from "./core/model.js";
import { serviceLink, memo } from "./parts.js";
import { StackHeading } from "./stacks.js";

const context = document.createElement("canvas").getContext("2d");
const widths = new Map();

/** The width in pixels of a text in the font of names. */
export function textWidth(text) {
  if (!widths.has(text)) {
    context.font = `600 15px ${getComputedStyle(document.documentElement).fontFamily}`;
    widths.set(text, Math.ceil(context.measureText(text).width));
  }
  return widths.get(text);
}

const rowStyle = (top, height, margin, left) => ({ top: `${top}px`, height: `${height}px`, "--margin": `${margin}px`, "--left": `${left}px` });

/** Each stack's heading precedes its rows, which is the order of the Tab key. */
export function Names({ plan, stacks, collapse, highlighted }) {
  const rows = new Map([...plan.headings, ...plan.rows].map((row) => [row.id, row]));
  const { margin, left } = plan;
  return stacks.flatMap((stack) => {
    const heading = rows.get(headingId(stack.name));
    const shown = stack.services.filter((service) => rows.has(service.id));
    return [
      heading && html`<div class="row heading" key=${heading.id} style=${rowStyle(heading.y, heading.height, margin, left)}><${StackHeading} stack=${stack} collapse=${collapse} /></div>`,
      ...shown.map((service) => {
        const { id, y, height } = rows.get(service.id);
        return html`<${Row} key=${id} service=${service} label=${stack.labels.get(id)} top=${y} height=${height} margin=${margin} left=${left} isHighlighted=${highlighted === id} />`;
      }),
    ];
  });
}

const Row = memo(
  ({ service, label, top, height, margin, left, isHighlighted }) =>
    html`<div class="row ${isHighlighted ? "lit" : ""} ${service.stack ? "in-stack" : ""}" style=${rowStyle(top, height, margin, left)} data-service=${service.id}>
    <${Name} service=${service} label=${label} /></div>`,
);

function Name({ service, label }) {
  const update = service.update;
  const isMoving = update && /^(updating|rollback_started)$/.test(update.state);
  const isPaused = update && /paused$/.test(update.state);
  const share = isMoving && update.total > 0 ? update.done / update.total : 0;
  return html`<a class="name" href=${serviceLink(service.name)} title=${service.name}>
    <span class="word"><span class="unseen">${service.name.slice(0, -label.length)}</span>${label}</span>
    ${isPaused && html`<em class="bad" title="The update is paused">paused</em>`}
    ${isMoving && html`<em>${update.state === "updating" ? "updating" : "rolling back"}</em>`}
    <${Count} service=${service} />
    ${isMoving && html`<i class="progress" style=${{ "--share": `${share * 100}%` }}></i>`}
  </a>`;
}

export function Count({ service }) {
  if (service.mode === "cron") return html`<span class="count">${service.running > 0 ? "running" : "cron"}</span>`;
  if (isCompleted(service)) return html`<span class="count">completed</span>`;
  if (isJob(service)) return html`<span class="count">${service.completed}<span>/${service.desired} done</span></span>`;
  const isShort = service.running < expectedTasks(service);
  const appearance = isShort ? (service.update?.state === "updating" ? "moving" : "short") : "";
  return html`<span class="count ${appearance}">${service.running}<span>/${expectedTasks(service)}</span></span>`;
}
