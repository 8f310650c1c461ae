//! The page of schedules: when each service runs next, and how its last runs ended.

import { html, useState } from "./vendor/preact-htm.js";
import { request, live } from "./stream.js";
import { Command, ServiceName, useRequest, useLive } from "./parts.js";
import { compare } from "./core/words.js";

export function Cron() {
  useLive("swarm");
  const [refreshCount, setRefreshCount] = useState(0);
  const runs = live.model.services.filter((service) => service.mode === "cron");
  const { value, error } = useRequest(
    () => request("/skep/cron"),
    [refreshCount, runs.map((service) => `${service.name}${service.running}${service.updated_at}`).join()],
  );
  const services = (value?.services || []).toSorted((a, b) => compare(a.service, b.service));
  return html`<div class="title"><h1>Cron</h1><p>Services that run by a schedule.</p></div>
    ${error && html`<p class="bad" role="alert">${error}</p>`}
    ${
      value &&
      services.length === 0 &&
      html`<div class="empty"><p>None yet. A label gives a service its schedule:</p>
      <${Command} text="docker service create --name report --label skep.cron.schedule='0 3 * * *' IMAGE" /></div>`
    }
    <ul class="cards">${services.map((entry) => html`<${Schedule} key=${entry.service} entry=${entry} refresh=${() => setRefreshCount(refreshCount + 1)} />`)}</ul>`;
}

function Schedule({ entry, refresh }) {
  const [errorMessage, setErrorMessage] = useState("");
  const { value } = useRequest(() => request(`/skep/cron/${encodeURIComponent(entry.service)}`), [entry.last?.time, entry.last?.state]);
  const run = (click) => {
    // A double click starts one run.
    if (click.detail > 1) return;
    setErrorMessage("");
    request(`/skep/cron/${encodeURIComponent(entry.service)}/run`, { replace: false }).then(refresh, (error) => setErrorMessage(error.message));
  };
  return html`<li>
    <h2><${ServiceName} name=${entry.service} /></h2>
    <p><code>${entry.schedule}</code> <span class="quiet">${entry.timezone}</span></p>
    ${entry.error ? html`<p class="bad">It never runs: ${entry.error}</p>` : html`<p>Next: <b>${entry.next || "never"}</b></p>`}
    <ol class="history" aria-label="Last runs">${(value || [])
      .slice(0, 12)
      .reverse()
      .map((run) => html`<${Run} run=${run} />`)}</ol>
    ${entry.last && html`<p class="quiet">Last: ${entry.last.time}, ${entry.last.state}${entry.last.text && `: ${entry.last.text}`}</p>`}
    ${live.state.can_change && html`<button disabled=${live.status !== "live"} onClick=${run}>Run now</button>`}
    ${errorMessage && html`<p class="bad" role="alert">${errorMessage}</p>`}
  </li>`;
}

const MARKS = { complete: "✓", failed: "×", running: "…" };

function Run({ run }) {
  const text = `${run.time}: ${run.state}${run.text ? `, ${run.text}` : ""}`;
  return html`<li class=${run.state} title=${text}><span aria-hidden="true">${MARKS[run.state] || "–"}</span><span class="unseen">${text}</span></li>`;
}
