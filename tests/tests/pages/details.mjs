//! Cases for what the dashboard shows about stacks, volumes, failed tasks, logs and events.

import assert from "node:assert/strict";
import { AT, swarm, task } from "./swarm.mjs";

/** A task of `web.1` that ended some seconds ago. */
const ended = (seconds, more) => ({ ...task("s0", "web.1", "n0"), desired_state: "shutdown", since: AT - seconds * 1000, ...more });

async function restarting({ manager, page, open }) {
  const state = swarm(["node1"], [["web", 1, { running: 0 }]]);
  Object.assign(state.tasks["t0.1"], { state: "ready", desired_state: "ready" });
  state.tasks.old = ended(3, { state: "failed", message: "task: non-zero exit (1)" });
  manager.show(state);
  await open("/view/services/web");
  await page.getByText("0 of 1 running").waitFor();
  await page.getByText("The previous task failed: task: non-zero exit (1)").waitFor();
}

async function cancelled({ manager, page, open }) {
  const state = swarm(["node1", "node2"], [["web", 1], ["skep-gateway", "global"]]);
  state.tasks.joined = { ...state.tasks["t1.2"], state: "pending", desired_state: "shutdown" };
  state.tasks.unplaced = ended(9, { state: "new", node: "" });
  state.tasks.stopping = ended(5, { state: "running" });
  manager.show(state);
  await open();
  await page.getByRole("link", { name: "skep-gateway.node2 is running" }).waitFor();
  const stopping = await page.locator(".cell[data-look=leaves]").evaluateAll((cells) => cells.map((cell) => cell.dataset.key));
  assert.deepEqual(stopping, ["stopping"]);
}

export const details = [
  ["a_restarting_task_is_described", restarting],
  ["a_cancelled_task_is_not_shown", cancelled],
];
