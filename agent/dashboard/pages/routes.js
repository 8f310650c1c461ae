//! Shows a route of the gateway: its rule, and a mark if it serves no requests.
// @ts-check

/** @import { Route } from "./core/types.js" */

import { html } from "./vendor/preact-htm.js";

const MARKS = { closed: "Closed (503)", not_served: "Not served" };

/** @param {{route: Route}} properties */
export const Rule = ({ route: { rule, state, error } }) => html`<span class="route ${state}"><code>${rule}</code>
  ${state !== "open" && html`<small class="bad"><b>${MARKS[state]}</b>${error && `: ${error}`}</small>`}</span>`;
