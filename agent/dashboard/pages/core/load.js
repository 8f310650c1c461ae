//! Computes the resource usage of nodes, in percent. Pure functions.

/** Memory and disks count as nearly full from this value. High CPU usage is not a problem. */
export const FULL_PERCENT = 90;

export const percent = (part, all) => (all > 0 ? Math.min(100, Math.round((100 * part) / all)) : 0);

/** Returns `cpu`, `memory` and `disk` (the fullest one), or nothing for an unreachable node. */
export function usageOf(node, load) {
  if (!load || node?.state !== "ready") return {};
  const disks = Object.values(load.disks || {}).map((disk) => percent(disk.used, disk.total));
  return { cpu: percent(load.cpu, load.cpus), memory: percent(load.memory, load.memory_total), disk: Math.max(0, ...disks) };
}

export const isFull = ({ memory, disk }) => memory >= FULL_PERCENT || disk >= FULL_PERCENT;

export const loadText = ({ cpu, memory, disk }) => (cpu === undefined ? "" : `CPU ${cpu} %, memory ${memory} %, disk ${disk} %`);
