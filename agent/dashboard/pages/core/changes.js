//! Checks the changes that a user asks for, and words the questions that precede them. Pure functions.
// @ts-check

/** @import { Service } from "./types.js" */

import { imageName, plural } from "./words.js";

/**
 * @typedef {object} Proposal
 * @property {number} version The version of the service that the user saw.
 * @property {{scale: number} | {image: string} | "replace" | "rollback"} change
 * @property {Question} [question] What the user must confirm first.
 */

/**
 * @typedef {object} Question
 * @property {string} title
 * @property {string[]} effects
 * @property {string} answer The label of the button that confirms.
 */

/**
 * @typedef {object} RollbackTarget
 * @property {number} version
 * @property {string} image
 * @property {number | null} replicas
 */

const STOPS = "All its tasks stop.";

/**
 * @param {Service} service
 * @param {{text: string, version: number}} input
 * @returns {Proposal}
 * @throws If the text is not a number of tasks.
 */
export function scale(service, { text, version }) {
  const count = Number(text);
  if (!/^\d+$/.test(text.trim()) || !Number.isSafeInteger(count)) throw new Error("The number of tasks must be a whole number, 0 or more.");
  const question = count === 0 ? { title: `Stop ${service.name}?`, effects: [STOPS], answer: "Stop the service" } : undefined;
  return { version, change: { scale: count }, question };
}

/**
 * @param {Service} service
 * @param {{text: string, version: number}} input
 * @returns {Proposal}
 * @throws If the text is empty.
 */
export function setImage(service, { text, version }) {
  const image = text.trim();
  if (!image) throw new Error("Enter an image, such as nginx:1.29.");
  const effects = effectsOfUpdate(service);
  const question = effects.length > 0 ? { title: `Update ${service.name} to ${image}?`, effects, answer: "Update the service" } : undefined;
  return { version, change: { image }, question };
}

/**
 * @param {Service} service
 * @returns {Proposal}
 */
export function replace(service) {
  const question = { title: `Replace the tasks of ${service.name}?`, effects: effectsOfUpdate(service), answer: "Replace the tasks" };
  return { version: service.version, change: "replace", question };
}

/**
 * @param {Service} service
 * @param {RollbackTarget} target
 * @returns {Proposal}
 */
export function rollBack(service, { version, image, replicas }) {
  const isScaled = service.mode === "replicated" && replicas !== null;
  // Only the digest tells two versions of one tag apart.
  const name = imageName(image) === service.image ? image.replace(/(@sha256:.{12}).*/, "$1") : imageName(image);
  const effects = [`It gets the image ${name}${isScaled ? ` and ${plural(replicas, "task")}` : ""}.`];
  if (service.update?.state.startsWith("rollback")) effects.push("This undoes the last rollback.");
  if (isScaled && replicas === 0) effects.push(...(service.desired > 0 ? [STOPS] : []));
  else if (isJob(service)) effects.push(...effectsOfUpdate(service));
  else if (service.stops_on_update) effects.push("If its tasks are replaced, it may be down until the new ones run.");
  return { version, change: "rollback", question: { title: `Roll ${service.name} back?`, effects, answer: "Roll the service back" } };
}

/** @param {Service} service */
export const isJob = (service) => service.mode.endsWith("job");

/** @param {Service} service */
function effectsOfUpdate(service) {
  if (isJob(service)) return ["The job runs again."];
  return service.stops_on_update ? [`${STOPS} It is down until the new ones run.`] : [];
}
