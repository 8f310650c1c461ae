//! Controls that change a service: scale it, update its image, replace its tasks, or roll it back.

import { html, useState } from "./vendor/preact-htm.js";
import { request } from "./stream.js";
import { imageName } from "./core/words.js";

/** Fetches the service first, so that concurrent changes are not lost. */
async function change(service, edit, query = "") {
  const { Version, Spec } = await request(`/services/${service.id}`);
  edit(Spec);
  await request(`/services/${service.id}/update?version=${Version.Index}${query}`, Spec);
}

const scale = (count) => (spec) => {
  spec.Mode.Replicated.Replicas = count;
};
const replace = (spec) => {
  spec.TaskTemplate.ForceUpdate = (spec.TaskTemplate.ForceUpdate || 0) + 1;
};

export function Change({ service }) {
  const [requested, setRequested] = useState(null);
  const [image, setImage] = useState(null);
  const [error, setError] = useState("");
  const [isBusy, setBusy] = useState(false);
  const act = async (edit, query) => {
    setBusy(true);
    setError("");
    try {
      await change(service, edit, query);
      setRequested(null);
      setImage(null);
    } catch (error) {
      setError(error.message);
    }
    setBusy(false);
  };
  const count = requested ?? service.desired;
  const submit = (edit) => (event) => {
    event.preventDefault();
    act(edit);
  };
  return html`<div class="change">
    ${
      service.mode === "replicated" &&
      html`<form class="scale" onSubmit=${submit(scale(count))}>
      <button type="button" aria-label="One task less" disabled=${count === 0} onClick=${() => setRequested(count - 1)}>−</button>
      <input type="number" min="0" aria-label="Number of tasks" value=${count}
        onInput=${(event) => setRequested(Math.max(0, event.target.valueAsNumber || 0))} />
      <button type="button" aria-label="One task more" onClick=${() => setRequested(count + 1)}>+</button>
      <button class="main" disabled=${isBusy || count === service.desired}>Scale</button>
    </form>`
    }
    ${
      image === null
        ? html`<button onClick=${() => setImage(imageName(service.image))}>Update image</button>`
        : html`<form class="image" onSubmit=${submit((spec) => {
            spec.TaskTemplate.ContainerSpec.Image = image;
          })}>
          <input aria-label="Image" value=${image} onInput=${(event) => setImage(event.target.value)} />
          <button class="main" disabled=${isBusy || !image || image === imageName(service.image)}>Update</button>
          <button type="button" onClick=${() => setImage(null)}>Cancel</button>
        </form>`
    }
    <button disabled=${isBusy} onClick=${() => act(replace)} title="Replaces all tasks with a rolling update">Replace tasks</button>
    <button disabled=${isBusy || !service.update}
      onClick=${() => act(() => {}, "&rollback=previous")} title="Restores the previous version of the service">Roll back</button>
    ${error && html`<p class="bad" role="alert">${error}</p>`}
  </div>`;
}
