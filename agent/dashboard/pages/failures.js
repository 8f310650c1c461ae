//! A service's failed tasks, each with its error and its last log lines.

import { html } from "./vendor/preact-htm.js";
import { live, open } from "./stream.js";
import { Age, useRequest } from "./parts.js";
import { readerOf } from "./core/log.js";

/** Each task costs a request to its node. */
const MAX_TASKS = 3;
const TAIL_LINES = 10;

/** The stream has the last ended task of each slot, so a failure is shown until a later task there ends. */
export function Failures({ service }) {
  const hasFailed = (task) => task.service === service.id && (task.state === "failed" || task.state === "rejected");
  const failed = Object.values(live.state.tasks).filter(hasFailed);
  if (failed.length === 0) return null;
  failed.sort((a, b) => b.since - a.since);
  return html`<section class="failures" aria-labelledby="failures">
    <h2 id="failures">Failed tasks</h2>
    <ul>${failed.slice(0, MAX_TASKS).map((task) => html`<${Failure} key=${task.id} task=${task} />`)}</ul>
    ${failed.length > MAX_TASKS && html`<p class="quiet">These are the newest ${MAX_TASKS} of ${failed.length}.</p>`}
  </section>`;
}

function Failure({ task }) {
  const { value: lines, error } = useRequest(() => lastLines(task.id), [task.id]);
  const node = live.state.nodes[task.node];
  return html`<li>
    <p><b>${task.name}</b>${node && ` on ${node.name}`}, <${Age} since=${task.since} /> ago</p>
    <p class="bad">${task.message || task.state}</p>
    ${error && html`<p class="quiet">Cannot read its log: ${error}</p>`}
    ${lines && (lines.length > 0 ? html`<pre>${lines.join("\n")}</pre>` : html`<p class="quiet">Its log is empty.</p>`)}
  </li>`;
}

async function lastLines(id) {
  const response = await open(`/tasks/${id}/logs?stdout=1&stderr=1&timestamps=1&details=1&tail=${TAIL_LINES}`);
  const lines = readerOf(response)(new Uint8Array(await response.arrayBuffer()));
  return lines.map((line) => line.text);
}
