//! Says an event of Docker's API in words. Pure.

import { imageName } from "./words.js";

/** By the attribute that has changed: what follows the object's name. */
const SAID = {
  replicas: (now, old) => `was scaled from ${old} to ${now} tasks`,
  image: (now) => `has the image ${imageName(now)}`,
  updatestate: (now) =>
    ({
      updating: "is being updated",
      completed: "was updated",
      paused: "stopped in its update",
      rollback_started: "goes back to what it was",
      rollback_paused: "stopped on its way back",
      rollback_completed: "is what it was before",
    })[now],
  availability: (now) => ({ drain: "was drained", pause: "gets no new tasks", active: "takes tasks again" })[now],
  role: (now) => `is a ${now}`,
  state: (now) => `is ${now}`,
  run: (now) => ({ running: "runs by its schedule", complete: "has ended its run", failed: "failed in its run" })[now],
};
const BAD = /^(down|paused|rollback_.*|failed)$/;

/** Nodes report many things about themselves that nobody has to know. */
export const isWorthTelling = (event) =>
  event.Type !== "node" || event.Action !== "update" || Object.keys(event.Actor.Attributes).some((name) => name.endsWith(".new"));

/** `text` follows the object's name. `isBad`: somebody should look at it. */
export function eventText(event) {
  if (event.Action === "create") return { text: event.Type === "node" ? "joined" : "was created", isBad: false };
  if (event.Action === "remove") return { text: "was removed", isBad: false };
  const attributes = event.Actor.Attributes;
  const changes = Object.keys(SAID).flatMap((field) => {
    const now = attributes[`${field}.new`];
    if (!now) return [];
    return [SAID[field](now, attributes[`${field}.old`] || "0") || `has the ${field} ${now}`];
  });
  const isBad = ["state", "updatestate", "run"].some((field) => BAD.test(attributes[`${field}.new`] || ""));
  return { text: changes.join(", ") || "was changed", isBad };
}
