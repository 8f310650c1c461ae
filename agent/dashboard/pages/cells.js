//! Renders the links over the task cells that `comb.js` draws, and their captions in small swarms.

import { html, useEffect, useLayoutEffect, useRef } from "./vendor/preact-htm.js";
import { isOld, taskHealth } from "./core/model.js";
import { bytes, short } from "./core/words.js";
import { live } from "./stream.js";
import { Age, statusText, memo, taskLink, useLive } from "./parts.js";
import { Comb, MIN_LOAD_CELL_SIZE } from "./comb.js";

/** Cells of at least this size show their slot number. */
const MIN_NUMBERED_SIZE = 27;

export function Cells({ plan, model, width }) {
  useLive("load");
  const canvas = useRef(null);
  const comb = useRef(null);
  const columns = useRef(null);
  // Small cells do not show how busy their task is.
  const load = plan.size < MIN_LOAD_CELL_SIZE ? null : live.load;
  useEffect(() => () => comb.current.end(), []);
  useLayoutEffect(() => {
    comb.current ||= new Comb(canvas.current);
    // Skip the animation if the columns change, because all cells would cross the page.
    const shouldAnimate = columns.current === plan.columns;
    columns.current = plan.columns;
    comb.current.show(cellTargets(model, plan, load), width, plan.height, shouldAnimate);
  }, [model, plan, load, width]);
  return html`<canvas class="canvas" ref=${canvas} aria-hidden="true"></canvas>
    <${Links} services=${model.services} plan=${plan} />`;
}

const Links = memo(({ services, plan }) => {
  const first = services.findIndex((service) => service.cells.length > 0);
  const parts = plan.rows.map((row, at) => {
    const { id, name, cells } = services[at];
    return html`<${Line} key=${id} service=${name} cells=${cells} positions=${row.positions} top=${row.middle} size=${plan.size} isFirst=${at === first} />`;
  });
  return html`<div class="cells" role="group" aria-label="Tasks; arrow keys move between them">${parts}</div>`;
});

/** Tab reaches only the first link. Arrow keys reach the others. */
const Line = memo(({ service, cells, positions, top, size, isFirst }) => {
  const [width, height] = [`${(size * 0.866).toFixed(1)}px`, `${size}px`];
  return html`<div class="line" style=${{ top: `${top}px` }}>${cells.map((cell, at) => {
    const position = positions.get(cell.key);
    return html`<a class="cell" key=${cell.key} data-key=${cell.key} data-service=${cell.task.service} data-look=${cell.appearance}
      tabindex=${isFirst && at === 0 ? 0 : -1} style=${{ left: `${position.x}px`, top: `${position.y}px`, width, height }}
      href=${taskLink(service, cell.name)} aria-label=${`${cell.name} ${statusText(cell)}`}></a>`;
  })}</div>`;
});

/** Captions beside the cells, if there is enough space. */
export function Captions({ plan, model }) {
  useLive("load");
  return plan.rows.map((row, at) =>
    model.services[at].cells.map((cell) => {
      const position = row.positions.get(cell.key);
      const style = { left: `${position.x + plan.size * 0.866 + 9}px`, top: `${row.y}px`, height: `${row.height}px` };
      const usage = live.load.tasks[cell.task.id];
      return html`<p class="told ${cell.appearance}" key=${cell.key} style=${style}><span>${statusText(cell)}, <${Age} since=${cell.task.since} /></span>
      <small>${cell.appearance === "failed" ? cell.task.message : usage && `CPU ${short(usage.cpu)}, ${bytes(usage.memory)}`}</small></p>`;
    }),
  );
}

/** The progress of a task that is starting. */
const START_PROGRESS = { assigned: 0.1, accepted: 0.2, preparing: 0.4, ready: 0.6, starting: 0.8 };

/** Builds the input of `Comb.show`. */
function cellTargets(model, plan, load) {
  const targets = new Map();
  plan.rows.forEach((row, at) => {
    const service = model.services[at];
    for (const cell of service.cells) {
      const { x, y } = row.positions.get(cell.key);
      targets.set(cell.key, {
        x,
        y: row.middle + y,
        size: plan.size,
        appearance: cell.appearance,
        health: taskHealth(service),
        level: load ? levelOf(cell, load) : 0,
        mark: plan.size >= MIN_NUMBERED_SIZE ? markOf(cell) : "",
        hasFailure: Boolean(cell.failure) && cell.appearance !== "failed",
        isOld: cell.appearance === "runs" && isOld(cell.task, service),
      });
    }
  });
  return targets;
}

/** The square root keeps small loads, such as 1% of a CPU, visible. */
function levelOf({ appearance, task }, load) {
  if (appearance === "starts") return START_PROGRESS[task.state] || 0;
  return appearance === "runs" ? Math.min(1, Math.ceil(12 * Math.sqrt(load.tasks[task.id]?.cpu || 0)) / 12) : 0;
}

function markOf(cell) {
  if (cell.appearance === "failed") return "×";
  if (cell.appearance === "done") return "✓";
  return /\.(\d{1,3})$/.exec(cell.name)?.[1] || "";
}
