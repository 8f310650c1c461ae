//! The heading of a stack, which collapses the stack. All pages share the collapsed stacks, and the browser remembers them.
// @ts-check

/** @import { Stack } from "./core/stacks.js" */

import { html, useState } from "./vendor/preact-htm.js";
import { summaryOf } from "./core/stacks.js";

/** The prefix of a collapsed stack's key in local storage. */
const STORAGE_PREFIX = "collapsed:";

/**
 * @typedef {object} Collapse
 * @property {(stack: Stack) => boolean} has
 * @property {(stacks: Stack[], isCollapsed: boolean) => void} set
 */

/** @returns {Collapse} */
export function useCollapse() {
  const [changes, setChanges] = useState(0);
  return {
    has: (stack) => localStorage.getItem(STORAGE_PREFIX + stack.name) !== null,
    set(stacks, isCollapsed) {
      for (const { name } of stacks) {
        if (isCollapsed) localStorage.setItem(STORAGE_PREFIX + name, "");
        else localStorage.removeItem(STORAGE_PREFIX + name);
      }
      setChanges(changes + 1);
    },
  };
}

/** @param {{stack: Stack, collapse: Collapse}} properties */
export function StackHeading({ stack, collapse }) {
  const isCollapsed = collapse.has(stack);
  const { health, text } = summaryOf(stack);
  return html`<h2 class="stack-heading"><button aria-expanded=${String(!isCollapsed)} onClick=${() => collapse.set([stack], !isCollapsed)}>
    <span class="stack-name">${stack.name || "Without a stack"}</span>
    ${isCollapsed && html`<small><i class="dot is-${health}"></i>${text}</small>`}
  </button></h2>`;
}
