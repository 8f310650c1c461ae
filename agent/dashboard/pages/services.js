//! The page of all services, grouped by stack.

import { html } from "./vendor/preact-htm.js";
import { live } from "./stream.js";
import { ServiceName, useLive } from "./parts.js";
import { Count } from "./names.js";
import { compare, imageName } from "./core/words.js";

export function Services() {
  useLive("swarm");
  const { services } = live.model;
  const stacks = [...new Set(services.map((service) => service.stack))].sort((a, b) => !a - !b || compare(a, b));
  return html`<div class="title"><h1>Services</h1><p>Grouped by stack.</p></div>
    ${services.length === 0 && html`<p class="quiet">The swarm has no services.</p>`}
    ${stacks.map((stack) => html`<${Stack} key=${stack} name=${stack} services=${services.filter((service) => service.stack === stack)} />`)}`;
}

const Stack = ({ name, services }) => html`<table class="services">
    <caption><h2>${name || "Without a stack"}</h2></caption>
    <thead><tr><th>Service</th><th>Image</th><th>Reached at</th><th class="number">Running</th></tr></thead>
    <tbody>${services.map((service) => html`<${Row} key=${service.id} service=${service} />`)}</tbody>
  </table>`;

function Row({ service }) {
  const ports = service.ports.filter((port) => port.published).map((port) => `${port.published}/${port.protocol}`);
  return html`<tr>
    <th scope="row"><${ServiceName} name=${service.name} /></th>
    <td>${imageName(service.image)}</td>
    <td>${[...service.hosts, ...ports].join(", ")}</td>
    <td class="number"><${Count} service=${service} /></td>
  </tr>`;
}
