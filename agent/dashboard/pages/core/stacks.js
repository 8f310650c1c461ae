//! Groups services by stack, and shortens their names within a stack. Pure functions.
// @ts-check

/** @import { Health, Service } from "./types.js" */

import { compare, nameParts, plural } from "./words.js";

/**
 * @typedef {object} Stack
 * @property {string} name Empty for the services without a stack.
 * @property {Service[]} services
 * @property {Map<string, string>} labels What to call each service below the stack's name, by id.
 */

/** @type {Health[]} */
const WORST_FIRST = ["error", "warning", "unknown", "starting", "working"];

/**
 * Returns the stacks by name. The services without a stack come first.
 * @param {Service[]} services
 * @returns {Stack[]}
 */
export function stacksOf(services) {
  const stacks = [...Map.groupBy(services, (service) => service.stack)];
  return stacks.sort(([a], [b]) => compare(a, b)).map(([name, services]) => ({ name, services, labels: labelsOf(services) }));
}

/**
 * Omits the stack's prefix, unless the rest is the name of another service. A label can put any service into a stack.
 * @param {Service[]} services
 */
function labelsOf(services) {
  const names = new Set(services.map((service) => service.name));
  return new Map(
    services.map((service) => {
      const [, rest] = nameParts(service);
      return [service.id, rest && !names.has(rest) ? rest : service.name];
    }),
  );
}

/**
 * Describes a stack, so that collapsing it hides no problem.
 * @param {Stack} stack
 */
export function summaryOf({ services }) {
  const count = (/** @type {Health} */ health) => services.filter((service) => service.health === health).length;
  const failing = count("error");
  return {
    health: WORST_FIRST.find(count),
    text: plural(services.length, "service") + (failing > 0 ? `, ${failing} failing` : ""),
  };
}
