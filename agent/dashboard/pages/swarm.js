//! The start page: a summary, the findings with their advice, and the picture.

import { html } from "./vendor/preact-htm.js";
import { live } from "./stream.js";
import { Command, Findings, useLive } from "./parts.js";
import { Picture } from "./picture.js";
import { findings, headline } from "./core/model.js";
import { plural } from "./core/words.js";

export function Swarm() {
  useLive("swarm");
  const { state, model } = live;
  const updating = model.services.filter((service) => service.update?.state === "updating");
  const { swarm } = state;
  const leader = state.nodes[swarm.leader]?.name;
  return html`
    <div class="summary ${swarm.health}">
      <h1>${headline(state, model)}</h1>
      <p>
        ${plural(model.nodes.length, "node")}, ${plural(model.services.length, "service")}.
        ${" "}${leader ? `${plural(swarm.managers, "manager")}, led by ${leader}.` : "No manager leads."}
        ${updating.length > 0 && ` ${plural(updating.length, "update")} under way.`}
      </p>
    </div>
    <${Problems} />
    ${model.services.length === 0 && html`<${Empty} />`}
    <${Picture} model=${model} />
  `;
}

function Problems() {
  useLive("traffic");
  return html`<${Findings} all=${findings(live.state, live.edges)} />`;
}

const Empty = () => html`<div class="empty">
  <p>Start the first service on any manager, with your own image:</p>
  <${Command} text="docker service create --name web --replicas 3 --publish 8080:80 nginx" />
  <p>It appears here at once.</p>
</div>`;
