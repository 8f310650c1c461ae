//! Finds services, nodes and tasks by parts of their names. Opened with `/`, driven with the arrow keys.

import { html, useLayoutEffect, useRef, useState } from "./vendor/preact-htm.js";
import { live } from "./stream.js";
import { Dot, statusText, nodeLink, serviceLink, taskLink } from "./parts.js";
import { describeNode } from "./heads.js";

const MAX_RESULTS = 9;

/** Returns the name, description and address of each match. Prefix matches come first. */
function find(query) {
  if (!live.model) return [];
  const all = [
    ...live.model.services.map((one) => ({ name: one.name, text: "service", address: serviceLink(one.name), service: one })),
    ...live.model.nodes.map((one) => ({ name: one.name, text: `node, ${describeNode(one)}`, address: nodeLink(one.name) })),
    ...live.model.cells.map((cell) => {
      const service = live.model.byId.get(cell.task.service);
      return { name: cell.name, text: `task, ${statusText(cell)}`, address: taskLink(service.name, cell.name), service };
    }),
  ];
  const terms = query.toLowerCase().split(/\s+/).filter(Boolean);
  const found = all.filter((one) => terms.every((word) => one.name.toLowerCase().includes(word)));
  const rank = (one) => (one.name.toLowerCase().startsWith(terms[0] || "") ? 0 : 1);
  return found.sort((a, b) => rank(a) - rank(b)).slice(0, MAX_RESULTS);
}

export function Search({ close }) {
  const dialog = useRef(null);
  const [query, setQuery] = useState("");
  const [at, setAt] = useState(0);
  useLayoutEffect(() => dialog.current.showModal(), []);
  const found = find(query);
  const key = (event) => {
    const by = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (by) {
      event.preventDefault();
      setAt((at + by + found.length) % Math.max(1, found.length));
    } else if (event.key === "Enter" && found[at]) {
      event.preventDefault();
      dialog.current.querySelectorAll("a")[at].click();
    }
  };
  const input = (event) => {
    setQuery(event.target.value);
    setAt(0);
  };
  const click = (event) => (event.target === dialog.current || event.target.closest("a")) && dialog.current.close();
  return html`<dialog class="search" ref=${dialog} onClose=${close} onClick=${click} aria-label="Search">
    <input type="search" placeholder="Service, node or task" role="combobox" aria-label="Service, node or task" aria-expanded="true"
      aria-controls="found" aria-activedescendant=${found[at] ? `found${at}` : null} value=${query} onInput=${input} onKeyDown=${key} autofocus />
    <ul id="found" role="listbox" aria-label="Found">
      ${found.map(
        (one, index) => html`<li role="none" key=${one.address}>
        <a href=${one.address} role="option" id=${`found${index}`} aria-selected=${index === at} tabindex="-1">
          <${Dot} service=${one.service} /><b>${one.name}</b><span>${one.text}</span></a></li>`,
      )}
      ${found.length === 0 && html`<li role="option" aria-selected="false" class="quiet">Nothing has this name.</li>`}
    </ul>
  </dialog>`;
}
