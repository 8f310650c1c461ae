//! The types of the swarm's objects. `control/api/src/core/dashboard_events.rs` describes their fields.
// @ts-check

/** @typedef {"working" | "starting" | "unknown" | "warning" | "error"} Health */

/**
 * @typedef {object} Route
 * @property {string} rule
 * @property {"open" | "closed" | "not_served"} state
 * @property {string} error
 */

/**
 * @typedef {object} Service
 * @property {string} id
 * @property {string} name
 * @property {string} stack
 * @property {string} image
 * @property {"replicated" | "global" | "replicated job" | "global job" | "cron"} mode
 * @property {number} version
 * @property {number} desired
 * @property {number} running
 * @property {boolean} stops_on_update
 * @property {Health} health
 * @property {{state: string} | null} update
 * @property {Route[]} routes
 */

export {};
