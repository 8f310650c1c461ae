//! The events page: changes to the swarm and its nodes, newest first.

import { html, useEffect, useState } from "./vendor/preact-htm.js";
import { live, open } from "./stream.js";
import { Age, ServiceName, nodeLink } from "./parts.js";
import { eventText, isRelevant } from "./core/events.js";

const MAX_EVENTS = 300;

export function Events() {
  const [events, set] = useState([]);
  const [error, setError] = useState("");
  useEffect(() => {
    const stop = new AbortController();
    const add = (new_) => set((old) => [...new_.reverse(), ...old].slice(0, MAX_EVENTS));
    follow(add, stop.signal).catch((error) => !stop.signal.aborted && setError(error.message));
    return () => stop.abort();
  }, []);
  return html`<div class="title"><h1>Events</h1><p>What was changed, and what happened by itself.</p></div>
    ${error && html`<p class="bad" role="alert">${error}</p>`}
    ${events.length === 0 && !error && html`<p class="quiet">Nothing happened in the last day.</p>`}
    <ol class="events">${events.map((event) => html`<${Event} key=${`${event.timeNano}${event.Type}${event.Actor.ID}${event.Action}`} event=${event} />`)}</ol>`;
}

function Event({ event }) {
  const name = event.Actor.Attributes.name || event.Actor.ID;
  const object = { service: html`<${ServiceName} name=${name} />`, node: html`<a href=${nodeLink(name)}>${name}</a>` }[event.Type];
  const { text, isBad } = eventText(event);
  return html`<li class=${isBad ? "wrong" : ""}><${Age} since=${event.time * 1000} /><span>${event.Type} ${object || html`<b>${name}</b>`} ${text}</span></li>`;
}

/** Reads an endless stream of JSON lines. */
async function follow(add, signal) {
  const since = Math.floor(live.state.at / 1000) - 86400;
  const response = await open(`/events?since=${since}`, undefined, signal);
  const stream = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await stream.read();
    if (done) return;
    const lines = (rest + value).split("\n");
    rest = lines.pop();
    const events = lines
      .filter((line) => line.trim())
      .map((line) => JSON.parse(line))
      .filter(isRelevant);
    if (events.length > 0) add(events);
  }
}
