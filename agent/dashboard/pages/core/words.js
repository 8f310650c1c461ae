//! Formats numbers, ages and names. Pure functions.

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

/** Three digits at most: 12.3 MiB. */
export function bytes(count) {
  let unit = 0;
  while (count >= 1000 && unit < UNITS.length - 1) {
    count /= 1024;
    unit += 1;
  }
  return `${short(count)} ${UNITS[unit]}`;
}

export const rate = (count) => `${bytes(count)}/s`;

/** Omits insignificant decimals: 0.07, 1.5, 12. */
export function short(number) {
  if (number === 0 || number >= 99.5) return String(Math.round(number));
  const text = number >= 9.95 ? number.toFixed(0) : number >= 0.995 ? number.toFixed(1) : number.toFixed(2);
  return text.replace(/\.0+$/, "");
}

export function age(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 2 * 86400) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} days`;
}

export const plural = (count, one, many = `${one}s`) => `${count} ${count === 1 ? one : many}`;

/** web.2 before web.10. */
export const compare = new Intl.Collator("en", { numeric: true }).compare;

/** An image without the digest that Docker adds. */
export const imageName = (image) => (image || "").replace(/@sha256:.*$/, "");

/** Returns the image, or only its tag if `other` has the same repository. */
export function otherTag(image, other) {
  const [name, tag] = imageName(image).split(/:(?=[^/]*$)/);
  return tag && imageName(other).startsWith(`${name}:`) ? tag : imageName(image);
}

/** Splits "shop_web" into the stack prefix "shop_" and the rest. */
export function nameParts(service) {
  const prefix = service.stack && service.name.startsWith(`${service.stack}_`) ? `${service.stack}_` : "";
  return [prefix, service.name.slice(prefix.length)];
}

const STATES = {
  new: "is new",
  pending: "is pending",
  assigned: "is assigned",
  accepted: "is accepted",
  preparing: "is preparing",
  ready: "is ready to start",
  starting: "is starting",
  running: "is running",
  complete: "is complete",
  shutdown: "was stopped",
  failed: "failed",
  rejected: "was rejected",
  remove: "is removed",
  orphaned: "was lost with its node",
};

/** After the name of a task: "web.1 is running". */
export const stateText = (state) => STATES[state] || state;
