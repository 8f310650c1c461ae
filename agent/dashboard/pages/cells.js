//! The tasks of the picture: `comb.js` draws them on a canvas, and here are the links that lie over them, in small swarms with words beside.

import { html, useEffect, useLayoutEffect, useRef } from "./vendor/preact-htm.js";
import { isOld } from "./core/model.js";
import { bytes, short } from "./core/words.js";
import { live } from "./stream.js";
import { Age, lookText, steady, taskLink, useLive } from "./parts.js";
import { Comb, LEVELLED } from "./comb.js";

/** Cells of this size have room for their number. */
const NUMBERED = 27;

export function Cells({ plan, model, width }) {
  useLive("load");
  const canvas = useRef(null);
  const comb = useRef(null);
  const columns = useRef(null);
  // Small cells do not show how busy their task is.
  const load = plan.size < LEVELLED ? null : live.load;
  useEffect(() => () => comb.current.end(), []);
  useLayoutEffect(() => {
    comb.current ||= new Comb(canvas.current);
    // With other columns, all cells would cross the page.
    const isSteady = columns.current === plan.columns;
    columns.current = plan.columns;
    comb.current.show(drawn(model, plan, load), width, plan.height, isSteady);
  }, [model, plan, load, width]);
  return html`<canvas class="canvas" ref=${canvas} aria-hidden="true"></canvas>
    <${Links} services=${model.services} plan=${plan} />`;
}

const Links = steady(({ services, plan }) => {
  const first = services.findIndex((service) => service.cells.length > 0);
  const parts = plan.rows.map((row, at) => {
    const { id, name, cells } = services[at];
    return html`<${Line} key=${id} service=${name} cells=${cells} places=${row.places} top=${row.middle} size=${plan.size} isFirst=${at === first} />`;
  });
  return html`<div class="cells" role="group" aria-label="Tasks; arrow keys move between them">${parts}</div>`;
});

/** Only one of all links can be reached with the Tab key; arrow keys lead to the others. */
const Line = steady(({ service, cells, places, top, size, isFirst }) => {
  const [width, height] = [`${(size * 0.866).toFixed(1)}px`, `${size}px`];
  return html`<div class="line" style=${{ top: `${top}px` }}>${cells.map((cell, at) => {
    const place = places.get(cell.key);
    return html`<a class="cell" key=${cell.key} data-key=${cell.key} data-service=${cell.task.service} data-look=${cell.look}
      tabindex=${isFirst && at === 0 ? 0 : -1} style=${{ left: `${place.x}px`, top: `${place.y}px`, width, height }}
      href=${taskLink(service, cell.name)} aria-label=${`${cell.name} ${lookText(cell)}`}></a>`;
  })}</div>`;
});

/** Words beside the cells, where there is room for them. */
export function Told({ plan, model }) {
  useLive("load");
  return plan.rows.map((row, at) =>
    model.services[at].cells.map((cell) => {
      const place = row.places.get(cell.key);
      const style = { left: `${place.x + plan.size * 0.866 + 9}px`, top: `${row.middle + place.y}px`, height: `${plan.size}px` };
      const busy = live.load.tasks[cell.task.id];
      return html`<p class="told ${cell.look}" key=${cell.key} style=${style}><span>${lookText(cell)}, <${Age} since=${cell.task.since} /></span>
      <small>${cell.look === "failed" ? cell.task.message : busy && `CPU ${short(busy.cpu)}, ${bytes(busy.memory)}`}</small></p>`;
    }),
  );
}

/** How far a task has come that does not run yet. */
const BEGUN = { assigned: 0.1, accepted: 0.2, preparing: 0.4, ready: 0.6, starting: 0.8 };

/** What `Comb.show` wants to know. */
function drawn(model, plan, load) {
  const wanted = new Map();
  plan.rows.forEach((row, at) => {
    const service = model.services[at];
    for (const cell of service.cells) {
      const { x, y } = row.places.get(cell.key);
      wanted.set(cell.key, {
        x,
        y: row.middle + y,
        size: plan.size,
        look: cell.look,
        colour: service.colour,
        level: load ? levelOf(cell, load) : 0,
        mark: plan.size >= NUMBERED ? markOf(cell) : "",
        isHurt: Boolean(cell.failure) && cell.look !== "failed",
        isOld: cell.look === "runs" && isOld(cell.task, service),
      });
    }
  });
  return wanted;
}

/** The root shows small loads too: one hundredth of a processor is not nothing. */
function levelOf({ look, task }, load) {
  if (look === "starts") return BEGUN[task.state] || 0;
  return look === "runs" ? Math.min(1, Math.ceil(12 * Math.sqrt(load.tasks[task.id]?.cpu || 0)) / 12) : 0;
}

function markOf(cell) {
  if (cell.look === "failed") return "×";
  if (cell.look === "done") return "✓";
  return /\.(\d{1,3})$/.exec(cell.name)?.[1] || "";
}
