//! The connections page: who talked to whom and what was refused, from the nodes' history.

import { html, useState } from "./vendor/preact-htm.js";
import { request } from "./stream.js";
import { Age, Command, useLive, useRefreshable } from "./parts.js";

const MAX_ROWS = 500;
const PERIODS = { "1h": "Last hour", "24h": "Last day", "7d": "Last week" };
const VERDICTS = ["forwarded", "dropped", "refused", "audited"];
/** The address that stands for all clients outside the swarm. */
const OUTSIDE_CLIENTS = "0.0.0.0";

export function Connections() {
  useLive("swarm");
  const [since, setSince] = useState("24h");
  const [verdict, setVerdict] = useState("");
  const [term, setTerm] = useState("");
  const { value, error, refresh } = useRefreshable(async () => {
    const { flows, warnings } = await request(`/skep/flows/history?since=${since}`);
    return { rows: rowsOf(flows), warnings };
  }, [since]);
  const words = term.toLowerCase().split(/\s+/);
  const rows = (value?.rows || []).filter((row) => (!verdict || row.verdict === verdict) && words.every((word) => row.text.includes(word)));
  return html`<div class="title"><h1>Connections</h1><p>Who talked to whom, and what was refused.</p></div>
    <div class="filters">
      <input type="search" placeholder="Service, port or rule" aria-label="Service, port or rule" value=${term} onInput=${(event) => setTerm(event.target.value)} />
      <select aria-label="Verdict" value=${verdict} onChange=${(event) => setVerdict(event.target.value)}>
        <option value="">All verdicts</option>${VERDICTS.map((name) => html`<option value=${name}>${name}</option>`)}
      </select>
      <select aria-label="Period" value=${since} onChange=${(event) => setSince(event.target.value)}>
        ${Object.entries(PERIODS).map(([period, label]) => html`<option value=${period}>${label}</option>`)}
      </select>
      ${refresh}
    </div>
    ${error && html`<p class="bad" role="alert">${error}</p>`}
    ${value?.warnings.map((warning) => html`<p class="bad">${warning}</p>`)}
    ${value && rows.length === 0 && html`<p class="quiet">No such traffic was recorded.</p>`}
    ${
      rows.length > 0 &&
      html`<table class="connections"><caption class="unseen">Connections</caption>
      <thead><tr><th>From</th><th>To</th><th>Verdict</th><th class="number">Last seen</th></tr></thead>
      <tbody>${rows.slice(0, MAX_ROWS).map((row) => html`<${Row} key=${row.text} row=${row} />`)}</tbody>
    </table>`
    }
    ${rows.length > MAX_ROWS && html`<p class="quiet">These are the newest ${MAX_ROWS} of ${rows.length}. To see all:</p><${Command} text=${`skep flows --since ${since}`} />`}`;
}

const Row = ({ row }) => html`<tr>
    <td data-word="From">${row.from}</td>
    <td data-word="To">${row.to}<small>${row.way}</small></td>
    <td data-word="Verdict" class=${row.verdict === "dropped" ? "bad" : ""}>${row.verdict}<small>${row.reason}</small></td>
    <td class="number" data-word="Last seen"><${Age} since=${row.at} /></td>
  </tr>`;

function endName(end) {
  const name = end.service || end.task || end.name || (end.address === OUTSIDE_CLIENTS ? "outside" : end.address) || "?";
  if (!end.port) return name;
  return name.includes(":") ? `[${name}]:${end.port}` : `${name}:${end.port}`;
}

function verdictOf(flow) {
  if (flow.dropped) return "dropped";
  if (flow.refused) return "refused";
  return flow.rule ? "audited" : "forwarded";
}

/** Returns the rows, newest first. Equal flows of different nodes share a row. */
function rowsOf(flows) {
  const rows = new Map();
  for (const flow of flows) {
    const cells = {
      from: endName(flow.from),
      to: endName(flow.to),
      way: [flow.protocol, flow.network].filter(Boolean).join(" on "),
      verdict: verdictOf(flow),
      reason: flow.rule || flow.dropped || (flow.refused ? "nothing listens on this port" : ""),
    };
    const text = Object.values(cells).join(" ").toLowerCase();
    rows.set(text, { ...cells, text, at: Math.max(flow.at / 1e6, rows.get(text)?.at || 0) });
  }
  return [...rows.values()].sort((a, b) => b.at - a.at);
}
