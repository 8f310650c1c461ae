//! A modal dialog that asks the user to confirm a change.
// @ts-check

/** @import { Question } from "./core/changes.js" */

import { html, useLayoutEffect, useRef } from "./vendor/preact-htm.js";

/**
 * Cancel has the focus, so that a repeated Enter confirms nothing.
 * @param {{question: Question, onAnswer: (isConfirmed: boolean) => void}} properties
 */
export function Confirm({ question: { title, effects, answer }, onAnswer }) {
  /** @type {{current: HTMLDialogElement}} */
  const dialog = useRef(null);
  useLayoutEffect(() => dialog.current.showModal(), []);
  return html`<dialog class="confirm" ref=${dialog} aria-labelledby="question" onClose=${() => onAnswer(dialog.current.returnValue === "yes")}>
    <h2 id="question">${title}</h2>
    ${effects.map((effect) => html`<p>${effect}</p>`)}
    <div><button autofocus onClick=${() => dialog.current.close()}>Cancel</button>
      <button class="main" onClick=${() => dialog.current.close("yes")}>${answer}</button></div>
  </dialog>`;
}
