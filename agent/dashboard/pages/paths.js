//! How packets go from a node to the others, while direct paths are on.

import { html } from "./vendor/preact-htm.js";
import { request } from "./stream.js";
import { nodeLink, useRequest } from "./parts.js";

export function Paths({ node }) {
  const { value, error } = useRequest(() => request(`/skep/swarm/direct?node=${encodeURIComponent(node.id)}`), [node.id]);
  if (error) return html`<p class="quiet">The paths to other nodes are unknown: ${error}</p>`;
  if (!value?.on) return null;
  return html`<section><h2>Paths to other nodes</h2>
    ${value.warnings.map((warning) => html`<p class="bad">${warning}</p>`)}
    ${value.paths.length + value.warnings.length === 0 && html`<p class="quiet">No traffic could have gone direct yet.</p>`}
    <ul class="lines">${value.paths.map(
      (path) => html`<li><a href=${nodeLink(path.to)}>${path.to}</a><b>${path.direct ? "direct" : "VXLAN"}</b>
        <small>${path.traffic}: ${path.reason}</small></li>`,
    )}</ul>
  </section>`;
}
