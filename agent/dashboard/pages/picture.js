//! The picture of the swarm: nodes are columns, services are rows, and tasks are cells. A cell belongs to a
//! slot such as web.2, so it moves when its task is replaced on another node. Each component subscribes only
//! to the data that it shows.

import { html, useLayoutEffect, useRef, useState } from "./vendor/preact-htm.js";
import { layout, positionOf } from "./core/layout.js";
import { stacksOf } from "./core/stacks.js";
import { live, subscribe } from "./stream.js";
import { Arcs } from "./arcs.js";
import { Cells, Captions } from "./cells.js";
import { Bands, Heads } from "./heads.js";
import { Names, textWidth } from "./names.js";
import { useCollapse } from "./stacks.js";
import { Hint } from "./hint.js";

export function Picture({ model }) {
  const frame = useRef(null);
  const plan = useRef(null);
  const space = useSpace(frame);
  const hasTraffic = useTraffic();
  const [hovered, setHovered] = useState(null);
  const collapse = useCollapse();
  // The services without a stack have no heading here, so they do not collapse.
  const stacks = stacksOf(model.services).map((stack) => ({ ...stack, isCollapsed: Boolean(stack.name) && collapse.has(stack) }));
  const services = stacks.flatMap((stack) => (stack.isCollapsed ? [] : stack.services));
  const shown = { ...model, stacks, services, cells: services.flatMap((service) => service.cells) };
  if (space) plan.current = layout(shown, { ...space, hasTraffic, textWidth }, plan.current);
  return html`<section class="picture" ref=${frame} aria-label="Tasks by service and node">
    ${plan.current && html`<${Parts} plan=${plan.current} model=${shown} collapse=${collapse} width=${space.width} hovered=${hovered} setHovered=${setHovered} />`}
  </section>`;
}

/** `model` has the `stacks`, and only the services and cells of those that are not collapsed. */
function Parts({ plan, model, collapse, width, hovered, setHovered }) {
  const at = hovered?.key && model.cells.find((cell) => cell.key === hovered.key);
  const service = at ? at.task.service : hovered?.service;
  const over = (event) => setHovered((old) => hoverTarget(event.target, old));
  return html`<${Heads} plan=${plan} model=${model} />
    <div class="comb" style=${{ height: `${plan.height}px` }} onPointerOver=${over} onfocusin=${over}
      onPointerLeave=${() => setHovered(null)} onfocusout=${() => setHovered(null)} onKeyDown=${(event) => step(event, plan, model)}>
      <${Bands} plan=${plan} model=${model} highlighted=${at?.task.node} />
      <${Names} plan=${plan} stacks=${model.stacks} collapse=${collapse} highlighted=${service} />
      ${plan.margin > 0 && html`<${Arcs} plan=${plan} model=${model} highlighted=${service} />`}
      <${Cells} plan=${plan} model=${model} width=${width} />
      ${plan.hasCaptions && html`<${Captions} plan=${plan} model=${model} />`}
      ${at && !plan.hasCaptions && html`<${Hint} cell=${at} model=${model} plan=${plan} width=${width} />`}
    </div>`;
}

/** Whether any traffic was seen. The margin for arcs then stays. */
function useTraffic() {
  const [has, set] = useState(live.edges.length > 0);
  useLayoutEffect(() => subscribe(() => live.edges.length > 0 && set(true), ["traffic"]), []);
  return has;
}

/** Returns the old object if the target is unchanged, which avoids a render. */
function hoverTarget(target, old) {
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
  const from = positionOf(plan, own);
  let best = null;
  let bestScore = Infinity;
  for (const cell of model.cells) {
    const position = positionOf(plan, cell);
    const [x, y] = [position.x - from.x, position.y - from.y];
    const ahead = x * direction[0] + y * direction[1];
    const lateral = Math.abs(x * direction[1]) + Math.abs(y * direction[0]);
    if (ahead <= 1 || lateral > ahead * 3) continue;
    if (ahead + 3 * lateral < bestScore) [best, bestScore] = [cell, ahead + 3 * lateral];
  }
  if (best) event.currentTarget.querySelector(`[data-key="${CSS.escape(best.key)}"]`)?.focus();
}
