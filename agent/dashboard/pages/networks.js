//! Two pages: the networks with the services on them; and how clients reach the swarm: floating IPs, published ports, HTTP routes.

import { html } from "./vendor/preact-htm.js";
import { live } from "./stream.js";
import { Command, ServiceName, nodeLink, useLive } from "./parts.js";
import { Rule } from "./routes.js";
import { compare } from "./core/words.js";

export function Networks() {
  useLive("swarm");
  const { state, model } = live;
  const networks = Object.entries(state.networks).sort(([, a], [, b]) => compare(a.name, b.name));
  const on = (id) => model.services.filter((service) => service.networks.includes(id));
  return html`<div class="title"><h1>Networks</h1><p>Services reach each other by name if they share one.</p></div>
    <ul class="cards">${networks.map(
      ([id, network]) => html`<li key=${id}>
      <h2>${network.name}</h2>
      <p class="quiet">${[network.driver, ...network.subnets, ...marks(network)].join(" · ")}</p>
      <p class="objects">${on(id).length > 0 ? on(id).map((service) => html`<${ServiceName} name=${service.name} />`) : "No service is on it."}</p>
    </li>`,
    )}</ul>`;
}

const marks = (network) => [
  ...(network.is_encrypted ? ["encrypted"] : []),
  ...(network.is_internal ? ["internal"] : []),
  ...(network.is_attachable ? ["attachable"] : []),
];

export function Ingress() {
  useLive("swarm");
  const { state, model } = live;
  const addresses = Object.entries(state.floating_ips);
  const ports = model.services.flatMap((service) => service.ports.map((port) => ({ ...port, service })));
  const routes = model.services.flatMap((service) => service.routes.map((route) => ({ route, service })));
  ports.sort((a, b) => a.published - b.published);
  routes.sort((a, b) => compare(a.route.rule, b.route.rule));
  return html`<div class="title"><h1>Ingress</h1><p>How clients reach the services.</p></div>
    <div class="thirds">
    <section><h2>Floating IPs</h2>
      ${
        addresses.length > 0
          ? html`<ul class="lines">${addresses.map(([address, floatingIp]) => html`<${Address} key=${address} address=${address} floatingIp=${floatingIp} />`)}</ul>`
          : html`<p class="quiet">Clients use the nodes' own addresses. An address that outlives nodes:</p><${Command} text="skep floating-ip add ADDRESS/24" />`
      }
    </section>
    <section><h2>Ports</h2>
      ${
        ports.length > 0
          ? html`<ul class="lines">${ports.map(
              (port) => html`<li><b class="number">${port.published}<small>/${port.protocol}</small></b>
        <${ServiceName} name=${port.service.name} />${port.mode === "host" && html`<small>only on nodes with a task</small>`}</li>`,
            )}</ul>`
          : html`<p class="quiet">No service publishes a port.</p>`
      }
    </section>
    <section><h2>HTTP routes</h2>
      ${
        routes.length > 0
          ? html`<ul class="lines">${routes.map(({ route, service }) => html`<li><${Rule} route=${route} /><${ServiceName} name=${service.name} /></li>`)}</ul>`
          : html`<p class="quiet">${model.byName.has("skep-gateway") ? "No service has a route." : "The gateway is off."}</p>`
      }
    </section></div>`;
}

function Address({ address, floatingIp }) {
  const { nodes } = live.state;
  const activeNode = nodes[floatingIp.active_node]?.name;
  const next = floatingIp.owners.filter((id) => id !== floatingIp.active_node).map((id) => nodes[id]?.name || id);
  return html`<li><b>${address}</b>
    ${activeNode ? html`<span>held by <a href=${nodeLink(activeNode)}>${activeNode}</a></span>` : html`<span class="bad">no node holds it</span>`}
    ${next.length > 0 && html`<small>next: ${next.join(", ")}</small>`}</li>`;
}
