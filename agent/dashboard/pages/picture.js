//! The picture of the swarm: nodes as columns, services as rows, tasks as cells. A cell belongs to a place such as web.2, not to a task: when
//! the task is replaced on another node, its cell moves there.
//!
//! Each part follows only the news that it shows, and is drawn again only where it says something else.

import { html, useLayoutEffect, useRef, useState } from "./vendor/preact-htm.js";
import { layout, placeOf } from "./core/layout.js";
import { live, subscribe } from "./stream.js";
import { Arcs } from "./arcs.js";
import { Cells, Told } from "./cells.js";
import { Bands, Heads } from "./heads.js";
import { Names } from "./names.js";
import { Hint } from "./hint.js";

export function Picture({ model }) {
  const frame = useRef(null);
  const plan = useRef(null);
  const space = useSpace(frame);
  const hasTraffic = useTraffic();
  const [pointed, point] = useState(null);
  if (space) plan.current = layout(model, { ...space, hasTraffic }, plan.current);
  return html`<section class="picture" ref=${frame} aria-label="Tasks by service and node">
    ${plan.current && html`<${Parts} plan=${plan.current} model=${model} width=${space.width} pointed=${pointed} point=${point} />`}
  </section>`;
}

function Parts({ plan, model, width, pointed, point }) {
  const at = pointed?.key && model.cells.find((cell) => cell.key === pointed.key);
  const service = at ? at.task.service : pointed?.service;
  const over = (event) => point((old) => pointedAt(event.target, old));
  return html`<${Heads} plan=${plan} model=${model} />
    <div class="comb" style=${{ height: `${plan.height}px` }} onPointerOver=${over} onfocusin=${over}
      onPointerLeave=${() => point(null)} onfocusout=${() => point(null)} onKeyDown=${(event) => step(event, plan, model)}>
      <${Bands} plan=${plan} model=${model} lit=${at?.task.node} />
      <${Names} plan=${plan} model=${model} lit=${service} />
      ${plan.margin > 0 && html`<${Arcs} plan=${plan} model=${model} lit=${service} />`}
      <${Cells} plan=${plan} model=${model} width=${width} />
      ${plan.isTold && html`<${Told} plan=${plan} model=${model} />`}
      ${at && !plan.isTold && html`<${Hint} cell=${at} model=${model} plan=${plan} width=${width} />`}
    </div>`;
}

/** Once there was traffic, there is room for it. */
function useTraffic() {
  const [has, set] = useState(live.edges.length > 0);
  useLayoutEffect(() => subscribe(() => live.edges.length > 0 && set(true), ["traffic"]), []);
  return has;
}

/** The same object as before if nothing else is pointed at, so that nothing is drawn anew. */
function pointedAt(target, old) {
  const { key } = target.closest(".cell")?.dataset || {};
  const { service } = target.closest("[data-service]")?.dataset || {};
  if (!key && !service) return null;
  return old?.key === key && old?.service === service ? old : { key, service };
}

/** The picture's width, and the height that is left for it on the screen. */
function useSpace(frame) {
  const [space, set] = useState(null);
  useLayoutEffect(() => {
    const measure = () => {
      const width = Math.floor(frame.current.clientWidth);
      const top = frame.current.getBoundingClientRect().top + scrollY;
      const isNarrow = width < 620;
      const height = isNarrow ? 1500 : Math.max(460, innerHeight - top - 130);
      set((old) => (old && old.width === width && Math.abs(old.height - height) < 90 ? old : { width, height, isNarrow }));
    };
    measure();
    const observer = new ResizeObserver(measure);
    observer.observe(frame.current);
    return () => observer.disconnect();
  }, []);
  return space;
}

const STEPS = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };

/** Focuses the nearest cell in the direction of the arrow key. */
function step(event, plan, model) {
  const direction = STEPS[event.key];
  const cellOf = (key) => model.cells.find((cell) => cell.key === key);
  const own = direction && cellOf(event.target.dataset?.key);
  if (!own) return;
  event.preventDefault();
  const from = placeOf(plan, own);
  let best = null;
  let least = Infinity;
  for (const cell of model.cells) {
    const place = placeOf(plan, cell);
    const [x, y] = [place.x - from.x, place.y - from.y];
    const ahead = x * direction[0] + y * direction[1];
    const aside = Math.abs(x * direction[1]) + Math.abs(y * direction[0]);
    if (ahead <= 1 || aside > ahead * 3) continue;
    if (ahead + 3 * aside < least) [best, least] = [cell, ahead + 3 * aside];
  }
  if (best) event.currentTarget.querySelector(`[data-key="${CSS.escape(best.key)}"]`)?.focus();
}
