//! The chart of a routed service's requests and errors since the page was opened.

import { html } from "./vendor/preact-htm.js";
import { live } from "./stream.js";
import { useLive } from "./parts.js";
import { STEP_COUNT, total } from "./core/requests.js";
import { short } from "./core/words.js";

const HEIGHT = 100;

const clock = (time) => new Date(time).toLocaleTimeString("en-GB");
const counted = (count, noun) => `${Math.round(count).toLocaleString("en")} ${noun}${Math.round(count) === 1 ? "" : "s"}`;

export function Requests({ service }) {
  useLive("load");
  const { since, step, services } = live.requests;
  const steps = services.get(service.name) || [];
  if (service.routes.length === 0 && steps.length === 0) return null;
  const { requests, errors, unanswered } = total(steps);
  const top = Math.max(0, ...steps.map((one) => one.requests));
  const bars = (count) => steps.map((one, at) => (count(one) > 0 ? `M${at + 0.1},${HEIGHT}v${-Math.max(2, (HEIGHT * count(one)) / top)}h0.8V${HEIGHT}` : "")).join("");
  return html`<figure class="requests">
    <figcaption><span><b>${counted(requests, "request")}</b>, <b class=${errors > 0 ? "bad" : ""}>${counted(errors, "error")}</b> (5xx), <b class=${unanswered > 0 ? "bad" : ""}>${counted(unanswered, "unanswered request")}</b> since ${clock(since)}</span>
      ${top > 0 && html`<span>peak ${short((1000 * top) / step)}/s</span>`}</figcaption>
    <svg viewBox="0 0 ${STEP_COUNT} ${HEIGHT}" preserveAspectRatio="none" role="img" aria-label="Requests and errors over time">
      <path class="all" d=${bars((one) => one.requests)} /><path class="errors" d=${bars((one) => one.errors + one.unanswered)} />
    </svg>
    <p class="axis">${[0, 0.5, 1].map((part) => html`<span>${clock(since + part * step * STEP_COUNT)}</span>`)}</p>
  </figure>`;
}
