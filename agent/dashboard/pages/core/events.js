//! Formats events of Docker's API as text. Pure functions.

import { imageName } from "./words.js";

/** For each changed attribute, formats the text after the object's name. */
const FORMATTERS = {
  replicas: (now, old) => `was scaled from ${old} to ${now} tasks`,
  image: (now) => `has the image ${imageName(now)}`,
  updatestate: (now) =>
    ({
      updating: "is being updated",
      completed: "was updated",
      paused: "paused its update",
      rollback_started: "is being rolled back",
      rollback_paused: "paused its rollback",
      rollback_completed: "was rolled back",
    })[now],
  availability: (now) => ({ drain: "was drained", pause: "was paused", active: "is active" })[now],
  role: (now) => `is a ${now}`,
  state: (now) => `is ${now}`,
  run: (now) => ({ running: "started a run", complete: "completed a run", failed: "failed a run" })[now],
};
const BAD_STATES = /^(down|paused|rollback_.*|failed)$/;

/** Skips Skep's own bookkeeping, such as the secrets of a certificate order, and cron runs that go well. */
export function isRelevant(event) {
  const attributes = event.Actor.Attributes;
  const changes = Object.keys(attributes).filter((name) => name.endsWith(".new"));
  const isGoodRun = changes.length === 1 && ["running", "complete"].includes(attributes["run.new"]);
  return !attributes.internal && !isGoodRun;
}

/** `text` follows the object's name. `isBad` means that the event needs attention. */
export function eventText(event) {
  if (event.Action === "create") return { text: event.Type === "node" ? "joined" : "was created", isBad: false };
  if (event.Action === "remove") return { text: "was removed", isBad: false };
  const attributes = event.Actor.Attributes;
  if (event.Action === "crash-loop") return { text: `is in a crash loop: ${attributes.error || "its tasks keep ending"}`, isBad: true };
  if (event.Action === "leave-data") {
    return { text: `moved a task to ${attributes["node.new"]}, away from its data on ${attributes["node.old"]}`, isBad: true };
  }
  const changes = Object.keys(FORMATTERS).flatMap((field) => {
    const now = attributes[`${field}.new`];
    if (!now) return [];
    return [FORMATTERS[field](now, attributes[`${field}.old`] || "0") || `has the ${field} ${now}`];
  });
  const isBad = ["state", "updatestate", "run"].some((field) => BAD_STATES.test(attributes[`${field}.new`] || ""));
  return { text: changes.join(", ") || "was changed", isBad };
}
