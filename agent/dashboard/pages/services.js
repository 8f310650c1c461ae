//! The page of all services, grouped by stack.

import { html } from "./vendor/preact-htm.js";
import { live } from "./stream.js";
import { ServiceName, useLive } from "./parts.js";
import { Count } from "./names.js";
import { Rule } from "./routes.js";
import { StackHeading, useCollapse } from "./stacks.js";
import { stacksOf } from "./core/stacks.js";
import { imageName } from "./core/words.js";

export function Services() {
  useLive("swarm");
  const collapse = useCollapse();
  const stacks = stacksOf(live.model.services).sort((a, b) => !a.name - !b.name);
  const areCollapsed = stacks.every(collapse.has);
  return html`<div class="title"><h1>Services</h1><p>Grouped by stack.</p></div>
    ${stacks.length === 0 && html`<p class="quiet">The swarm has no services.</p>`}
    ${stacks.length > 1 && html`<div class="filters"><button onClick=${() => collapse.set(stacks, !areCollapsed)}>${areCollapsed ? "Expand all" : "Collapse all"}</button></div>`}
    ${stacks.map(
      (stack) => html`<section key=${stack.name}><${StackHeading} stack=${stack} collapse=${collapse} />
      ${!collapse.has(stack) && html`<${Table} stack=${stack} />`}</section>`,
    )}`;
}

const Table = ({ stack }) => html`<table class="services">
    <thead><tr><th>Service</th><th>Image</th><th>Reached at</th><th class="number">Running</th></tr></thead>
    <tbody>${stack.services.map((service) => html`<${Row} key=${service.id} service=${service} label=${stack.labels.get(service.id)} />`)}</tbody>
  </table>`;

function Row({ service, label }) {
  const ports = service.ports.filter((port) => port.published).map((port) => `${port.published}/${port.protocol}`);
  return html`<tr>
    <th scope="row"><${ServiceName} name=${service.name} label=${label} /></th>
    <td>${imageName(service.image)}</td>
    <td>${service.routes.map((route) => html`<${Rule} route=${route} />`)}${ports.join(", ") || null}</td>
    <td class="number"><${Count} service=${service} /></td>
  </tr>`;
}
