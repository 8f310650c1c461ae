//! Draws traffic as arcs between the rows of the picture. Dropped packets are red.

import { html, useEffect, useLayoutEffect, useRef } from "./vendor/preact-htm.js";
import { headingId } from "./core/layout.js";
import { rate } from "./core/words.js";
import { live } from "./stream.js";
import { memo, useLive } from "./parts.js";
import { Flow } from "./flow.js";

/** The y coordinate of external traffic, above the first row. */
const OUTSIDE = -16;
const ABOVE = 24;

export function Arcs({ plan, model, highlighted }) {
  useLive("traffic");
  const canvas = useRef(null);
  const flow = useRef(null);
  const highlightedName = highlighted && model.byId.get(highlighted)?.name;
  const arcs = arcsOf(plan, model, live.edges, highlightedName);
  useEffect(() => () => flow.current.end(), []);
  useLayoutEffect(() => {
    flow.current ||= new Flow(canvas.current);
    flow.current.show(arcs, plan.margin, plan.height, ABOVE);
  }, [plan, live.edges, highlightedName]);
  const label = arcs.map((arc) => `${arc.from || "outside"} to ${arc.to || "outside"}`).join(", ");
  return html`<svg class="arcs" width=${plan.margin} height=${plan.height} role="img" aria-label=${label ? `Traffic: ${label}` : "No traffic"}>
      ${arcs.map(({ key, path, width, appearance, text }) => html`<${Arc} key=${key} path=${path} width=${width} appearance=${appearance} text=${text} />`)}
      ${
        arcs.some((arc) => !arc.from || !arc.to) &&
        html`<circle class="outside" cx=${plan.margin - 5} cy=${OUTSIDE} r="3" />
        <text x=${plan.margin + 4} y=${OUTSIDE + 4.5}>outside</text>`
      }
    </svg>
    <canvas class="flow" ref=${canvas} aria-hidden="true"></canvas>`;
}

const Arc = memo(({ path, width, appearance, text }) => html`<path class="arc ${appearance}" d=${path} stroke-width=${width}><title>${text}</title></path>`);

function arcsOf(plan, model, edges, highlightedName) {
  const heights = new Map([["", OUTSIDE]]);
  // The traffic of a collapsed stack ends at its heading.
  for (const stack of model.stacks.filter((stack) => stack.isCollapsed)) {
    const heading = plan.headings.find(({ id }) => id === headingId(stack.name));
    for (const { name } of stack.services) heights.set(name, heading.y + heading.height / 2);
  }
  plan.rows.forEach((row, at) => heights.set(model.services[at].name, row.y + row.height / 2));
  const drawn = pairs(edges).filter((pair) => heights.has(pair.from) && heights.has(pair.to) && heights.get(pair.from) !== heights.get(pair.to));
  const distance = (pair) => Math.abs(heights.get(pair.from) - heights.get(pair.to));
  const maxDistance = Math.max(1, ...drawn.map(distance));
  return drawn.map((pair) => {
    const { from, to, reason } = pair;
    const isDropped = pair.dropped > 0;
    const all = roundCoarsely(pair.all);
    const width = Math.max(isDropped ? 1.8 : 1, Math.min(5, 1 + Math.log10(1 + all / 1000))).toFixed(1);
    const isFaint = Boolean(highlightedName) && from !== highlightedName && to !== highlightedName;
    const points = curve(plan.margin, heights.get(from), heights.get(to), distance(pair) / maxDistance);
    const path = `M${points[0]}C${points.slice(1).join(" ")}`;
    const text = `${from || "outside"} to ${to || "outside"}: about ${rate(all)}${isDropped ? `; packets are dropped: ${reason}` : ""}`;
    const appearance = `${isDropped ? "dropped" : ""} ${isFaint ? "faint" : ""}`;
    return { key: `${from}>${to}`, from, to, isDropped, isFaint, width, points, path, text, appearance };
  });
}

/** Rounds to 1, 2 or 5 times a power of ten, so that small changes do not redraw an arc. */
function roundCoarsely(count) {
  const ten = 10 ** Math.floor(Math.log10(Math.max(1, count)));
  return ten * (count < 1.5 * ten ? 1 : count < 3.5 * ten ? 2 : count < 7.5 * ten ? 5 : 10);
}

/** Merges both directions of a pair, and names it after the direction with more bytes. */
function pairs(edges) {
  const pairs = new Map();
  for (const edge of edges) {
    if (edge.from === edge.to) continue;
    const back = pairs.get(`${edge.to}>${edge.from}`);
    if (!back) {
      pairs.set(`${edge.from}>${edge.to}`, { ...edge, all: edge.bytes });
      continue;
    }
    back.all += edge.bytes;
    back.reason ||= edge.reason;
    back.dropped += edge.dropped;
    if (edge.bytes > back.bytes) Object.assign(back, { from: edge.from, to: edge.to, bytes: edge.bytes });
  }
  return [...pairs.values()];
}

/** The longest arc touches the left edge. A curve extends 3/4 of the way to its control points. */
function curve(margin, from, to, share) {
  const right = margin - 5;
  const bend = right - ((margin - 9) * (0.3 + 0.7 * Math.sqrt(share))) / 0.75;
  return [
    [right, from],
    [bend, from],
    [bend, to],
    [right, to],
  ];
}
