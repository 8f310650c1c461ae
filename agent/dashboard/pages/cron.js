//! The page of schedules: when each service runs next, and how its last runs ended.

import { html, useState } from "./vendor/preact-htm.js";
import { ask, live } from "./stream.js";
import { Command, ServiceName, useAnswer, useLive } from "./parts.js";

export function Cron() {
  useLive("swarm");
  const [asked, askAgain] = useState(0);
  const runs = live.model.services.filter((service) => service.mode === "cron");
  const { value, error } = useAnswer(
    () => ask("/skep/cron"),
    [asked, runs.map((service) => `${service.name}${service.running}${service.updated_at}`).join()],
  );
  const services = value?.services || [];
  return html`<div class="title"><h1>Cron</h1><p>Services that run by a schedule.</p></div>
    ${error && html`<p class="bad" role="alert">${error}</p>`}
    ${
      value &&
      services.length === 0 &&
      html`<div class="empty"><p>None yet. A label gives a service its schedule:</p>
      <${Command} text="docker service create --name report --label skep.cron.schedule='0 3 * * *' IMAGE" /></div>`
    }
    <ul class="cards">${services.map((one) => html`<${Schedule} key=${one.service} one=${one} again=${() => askAgain(asked + 1)} />`)}</ul>`;
}

function Schedule({ one, again }) {
  const [refusal, setRefusal] = useState("");
  const { value } = useAnswer(() => ask(`/skep/cron/${encodeURIComponent(one.service)}`), [one.last?.time, one.last?.state]);
  const run = () =>
    ask(`/skep/cron/${encodeURIComponent(one.service)}/run`, { replace: false }).then(again, (error) => setRefusal(error.message));
  return html`<li>
    <h2><${ServiceName} name=${one.service} /></h2>
    <p><code>${one.schedule}</code> <span class="quiet">${one.timezone}</span></p>
    ${one.error ? html`<p class="bad">It never runs: ${one.error}</p>` : html`<p>Next: <b>${one.next || "never"}</b></p>`}
    <ol class="history" aria-label="Last runs">${(value || [])
      .slice(0, 12)
      .reverse()
      .map((run) => html`<${Run} run=${run} />`)}</ol>
    ${one.last && html`<p class="quiet">Last: ${one.last.time}, ${one.last.state}${one.last.text && `: ${one.last.text}`}</p>`}
    ${live.state.can_change && html`<button onClick=${run}>Run now</button>`}
    ${refusal && html`<p class="bad" role="alert">${refusal}</p>`}
  </li>`;
}

const MARKS = { complete: "✓", failed: "×", running: "…" };

function Run({ run }) {
  const text = `${run.time}: ${run.state}${run.text ? `, ${run.text}` : ""}`;
  return html`<li class=${run.state} title=${text}><span aria-hidden="true">${MARKS[run.state] || "–"}</span><span class="unseen">${text}</span></li>`;
}
