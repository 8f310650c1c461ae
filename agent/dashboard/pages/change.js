//! Controls that change a service: scale it, update its image, replace its tasks, or roll it back.

import { html, useState } from "./vendor/preact-htm.js";
import { live, request } from "./stream.js";
import { useRequest } from "./parts.js";
import { Confirm } from "./confirm.js";
import { replace, rollBack, scale, setImage } from "./core/changes.js";

export function Change({ service }) {
  // An input has the user's `text`, and the `version` of the service at the first edit.
  const [count, setCount] = useState(null);
  const [image, setImageInput] = useState(null);
  const [asked, ask] = useState(null);
  const [{ error, warnings }, setResult] = useState({});
  const [isSending, setSending] = useState(false);
  const loadRollback = async () => ({ ...(await request(`/services/${service.id}/rollback`)), seen: service.version });
  const { value: rollback, error: rollbackError } = useRequest(loadRollback, [service.id, service.version]);
  const send = async ({ version, change }) => {
    setSending(true);
    try {
      const { Warnings } = await request(`/services/${service.id}/change`, { version, change });
      setResult({ warnings: Warnings });
      setCount(null);
      setImageInput(null);
    } catch (error) {
      setResult({ error: error.message });
      // The next attempt is based on what the page shows then.
      for (const set of [setCount, setImageInput]) set((input) => input && { text: input.text });
    }
    setSending(false);
  };
  const propose = (make) => (event) => {
    event.preventDefault();
    setResult({});
    try {
      const proposal = make();
      if (proposal.question) ask(proposal);
      else send(proposal);
    } catch (error) {
      setResult({ error: error.message });
    }
  };
  const onAnswer = (isConfirmed) => {
    ask(null);
    if (isConfirmed) send(asked);
  };
  const edited = (input, text) => ({ version: service.version, ...input, text });
  const text = count?.text ?? String(service.desired);
  const step = (by) => setCount(edited(count, String(Math.max(0, (Number.parseInt(text) || 0) + by))));
  const isBusy = isSending || live.status !== "live";
  const target = rollback?.seen === service.version && rollback.target;
  return html`<div class="change">
    ${
      service.mode === "replicated" &&
      html`<form class="scale" onSubmit=${propose(() => scale(service, edited(count, text)))}>
      <button type="button" aria-label="One task less" disabled=${text === "0"} onClick=${() => step(-1)}>−</button>
      <input inputmode="numeric" aria-label="Number of tasks" value=${text} onInput=${(event) => setCount(edited(count, event.target.value))} />
      <button type="button" aria-label="One task more" onClick=${() => step(1)}>+</button>
      <button class="main" disabled=${isBusy || text === String(service.desired)}>Scale</button>
    </form>`
    }
    ${
      image === null
        ? html`<button onClick=${() => setImageInput(edited(null, service.image))}>Update image</button>`
        : html`<form class="image" onSubmit=${propose(() => setImage(service, edited(image, image.text)))}>
          <input aria-label="Image" value=${image.text} onInput=${(event) => setImageInput(edited(image, event.target.value))} />
          <button class="main" disabled=${isBusy || image.text.trim() === service.image}>Update</button>
          <button type="button" onClick=${() => setImageInput(null)}>Cancel</button>
        </form>`
    }
    ${service.mode !== "cron" && html`<button disabled=${isBusy} onClick=${propose(() => replace(service))}>Replace tasks</button>`}
    <button disabled=${isBusy || !target} onClick=${propose(() => rollBack(service, target))} title=${rollback?.refusal || rollbackError}>Roll back</button>
    ${error && html`<p class="bad" role="alert">${error}</p>`}
    ${warnings?.map((warning) => html`<p class="warning" role="status">${warning}</p>`)}
    ${asked && html`<${Confirm} question=${asked.question} onAnswer=${onAnswer} />`}
  </div>`;
}
