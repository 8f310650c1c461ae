//! Who talks to whom: arcs between the rows of the picture. Dropped packets are red.

import { html, useEffect, useLayoutEffect, useRef } from "./vendor/preact-htm.js";
import { rate } from "./core/words.js";
import { live } from "./stream.js";
import { steady, useLive } from "./parts.js";
import { Flow } from "./flow.js";

/** Where traffic from outside comes in: above the first row. */
const OUTSIDE = -16;
const ABOVE = 24;

export function Arcs({ plan, model, lit }) {
  useLive("traffic");
  const canvas = useRef(null);
  const flow = useRef(null);
  const litName = lit && model.byId.get(lit)?.name;
  const arcs = arcsOf(plan, model, live.edges, litName);
  useEffect(() => () => flow.current.end(), []);
  useLayoutEffect(() => {
    flow.current ||= new Flow(canvas.current);
    flow.current.show(arcs, plan.margin, plan.height, ABOVE);
  }, [plan, live.edges, litName]);
  const label = arcs.map((arc) => `${arc.from || "outside"} to ${arc.to || "outside"}`).join(", ");
  return html`<svg class="arcs" width=${plan.margin} height=${plan.height} role="img" aria-label=${label ? `Traffic: ${label}` : "No traffic"}>
      ${arcs.map(({ key, path, width, look, text }) => html`<${Arc} key=${key} path=${path} width=${width} look=${look} text=${text} />`)}
      ${
        arcs.some((arc) => !arc.from || !arc.to) &&
        html`<circle class="outside" cx=${plan.margin - 5} cy=${OUTSIDE} r="3" />
        <text x=${plan.margin + 4} y=${OUTSIDE + 4.5}>outside</text>`
      }
    </svg>
    <canvas class="flow" ref=${canvas} aria-hidden="true"></canvas>`;
}

const Arc = steady(({ path, width, look, text }) => html`<path class="arc ${look}" d=${path} stroke-width=${width}><title>${text}</title></path>`);

function arcsOf(plan, model, edges, litName) {
  const heights = new Map([["", OUTSIDE]]);
  plan.rows.forEach((row, at) => heights.set(model.services[at].name, row.y + row.height / 2));
  const drawn = pairs(edges).filter((pair) => heights.has(pair.from) && heights.has(pair.to));
  const reach = (pair) => Math.abs(heights.get(pair.from) - heights.get(pair.to));
  const longest = Math.max(1, ...drawn.map(reach));
  return drawn.map((pair) => {
    const { from, to, reason } = pair;
    const isDropped = pair.dropped > 0;
    const all = about(pair.all);
    const width = Math.max(isDropped ? 1.8 : 1, Math.min(5, 1 + Math.log10(1 + all / 1000))).toFixed(1);
    const isFaint = Boolean(litName) && from !== litName && to !== litName;
    const points = curve(plan.margin, heights.get(from), heights.get(to), reach(pair) / longest);
    const path = `M${points[0]}C${points.slice(1).join(" ")}`;
    const text = `${from || "outside"} to ${to || "outside"}: about ${rate(all)}${isDropped ? `; packets are dropped: ${reason}` : ""}`;
    const look = `${isDropped ? "dropped" : ""} ${isFaint ? "faint" : ""}`;
    return { key: `${from}>${to}`, from, to, isDropped, isFaint, width, points, path, text, look };
  });
}

/** 1, 2 or 5 with zeros: what an arc shows changes only with something that can be seen. */
function about(count) {
  const ten = 10 ** Math.floor(Math.log10(Math.max(1, count)));
  return ten * (count < 1.5 * ten ? 1 : count < 3.5 * ten ? 2 : count < 7.5 * ten ? 5 : 10);
}

/** Both directions of a conversation as one, named after the one with more bytes. */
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

/** The longest reaches the left edge: a curve comes three quarters as far as its two points in the middle. */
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
