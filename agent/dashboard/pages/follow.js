//! Keeps a stream such as a log open, and reopens it after an interruption.
// @ts-check

import { useEffect, useState } from "./vendor/preact-htm.js";
import { live, open } from "./stream.js";
import { useLive } from "./parts.js";

const RETRY_DELAY_MS = 2000;

/**
 * @typedef {object} Follower
 * @property {() => string} path Returns the request that continues the stream.
 * @property {(response: Response) => Promise<void>} read Reads a response to its end.
 */

/**
 * Follows a stream while the component is mounted. The stream has no heartbeat, so it is closed and reopened with the swarm's
 * stream.
 * @param {Follower} follower
 * @returns {string} Why the stream is interrupted, or an empty string.
 */
export function useFollow(follower) {
  useLive("swarm");
  const [error, setError] = useState("");
  const isLive = live.status === "live";
  useEffect(() => {
    const stop = new AbortController();
    if (isLive) follow(follower, setError, stop.signal);
    return () => stop.abort();
  }, [follower, isLive, live.connections]);
  return error;
}

/**
 * @param {Follower} follower
 * @param {(error: string) => void} setError
 * @param {AbortSignal} signal
 */
async function follow({ path, read }, setError, signal) {
  while (!signal.aborted) {
    try {
      const response = await open(path(), undefined, signal);
      setError("");
      await read(response);
      setError("the manager ended the stream");
    } catch (error) {
      if (!signal.aborted) setError(error instanceof Error ? error.message : String(error));
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
  }
}
