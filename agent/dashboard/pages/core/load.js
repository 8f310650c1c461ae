//! How full nodes are, in percents. Pure functions.

/** From here on, memory and disks are nearly full. A busy processor is nothing wrong. */
export const FULL = 90;

export const percent = (part, all) => (all > 0 ? Math.min(100, Math.round((100 * part) / all)) : 0);

/** `cpu`, `memory` and `disk`, which is the fullest one; nothing for a node that does not answer. */
export function sharesOf(node, load) {
  if (!load || node?.state !== "ready") return {};
  const disks = Object.values(load.disks || {}).map((disk) => percent(disk.used, disk.all));
  return { cpu: percent(load.cpu, load.cpus), memory: percent(load.memory, load.memory_all), disk: Math.max(0, ...disks) };
}

export const isFull = ({ memory, disk }) => memory >= FULL || disk >= FULL;

export const loadText = ({ cpu, memory, disk }) => (cpu === undefined ? "" : `CPU ${cpu} %, memory ${memory} %, disk ${disk} %`);
