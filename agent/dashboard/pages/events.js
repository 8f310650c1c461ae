//! The events page: changes to the swarm and its nodes, newest first.

import { html, useMemo, useState } from "./vendor/preact-htm.js";
import { live } from "./stream.js";
import { useFollow } from "./follow.js";
import { Age, ServiceName, nodeLink } from "./parts.js";
import { eventText, isRelevant } from "./core/events.js";

const MAX_EVENTS = 300;

const keyOf = (event) => event.gap || `${event.timeNano}${event.Type}${event.Actor.ID}${event.Action}`;

export function Events() {
  const [events, set] = useState([]);
  const add = (received) =>
    set((old) => {
      const known = new Set(old.map(keyOf));
      return [...received.filter((event) => !known.has(keyOf(event))).reverse(), ...old].slice(0, MAX_EVENTS);
    });
  const error = useFollow(useMemo(() => follower(add), []));
  return html`<div class="title"><h1>Events</h1><p>What was changed, and what happened by itself. This manager keeps the latest events until its agent restarts.</p></div>
    ${error && html`<p class="bad" role="alert">The events are interrupted: ${error}. Trying again …</p>`}
    ${events.length === 0 && !error && html`<p class="quiet">No event of the last day is known.</p>`}
    <ol class="events">${events.map((event) => html`<${event.gap ? Gap : Event} key=${keyOf(event)} event=${event} />`)}</ol>`;
}

const Gap = ({ event }) => html`<li class="gap"><${Age} since=${event.gap} /><span>The stream was interrupted. Events may be missing here.</span></li>`;

function Event({ event }) {
  const name = event.Actor.Attributes.name || event.Actor.ID;
  const object = { service: html`<${ServiceName} name=${name} />`, node: html`<a href=${nodeLink(name)}>${name}</a>` }[event.Type];
  const { text, isBad } = eventText(event);
  return html`<li class=${isBad ? "wrong" : ""}><${Age} since=${event.time * 1000} /><span>${event.Type} ${object || html`<b>${name}</b>`} ${text}</span></li>`;
}

/** Resumes after the last event. A manager that has restarted lacks the events in between, so each resumption adds a `gap` with its time. */
function follower(add) {
  let since = Math.floor(live.state.at / 1000) - 86400;
  let isResumed = false;
  const onEvents = (events) => {
    since = events.at(-1).time;
    add(events);
  };
  return {
    path: () => `/events?since=${since}`,
    read(response) {
      if (isResumed) add([{ gap: live.state.at }]);
      isResumed = true;
      return readEvents(response, onEvents);
    },
  };
}

/** Reads an endless stream of JSON lines. */
async function readEvents(response, add) {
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
