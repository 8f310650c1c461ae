//! The access token of this tab. Each tab keeps its own token, so a link that is opened in one tab does not affect the others.
// @ts-check

/** Local storage has the last token that worked, for reloads and new tabs. Unlike a cookie, it is not sent to other ports of the host. */
const STORAGE_KEY = "token";

const logouts = new BroadcastChannel("logout");
let token = localStorage.getItem(STORAGE_KEY) ?? "";
let isStored = true;

/** Returns an empty string if the tab has no session. */
export const currentToken = () => token;

/** Moves the token of a link from the address into the session. Returns whether the address had one. */
export function takeLink() {
  if (!location.hash) return false;
  token = location.hash.slice(1);
  isStored = false;
  history.replaceState(null, "", location.pathname + location.search);
  return true;
}

/** Stores the token, now that a manager has accepted it. */
export function confirmToken() {
  if (!isStored) localStorage.setItem(STORAGE_KEY, token);
  isStored = true;
}

export function dropToken() {
  if (localStorage.getItem(STORAGE_KEY) === token) localStorage.removeItem(STORAGE_KEY);
  token = "";
}

/** Removes the stored token, and tells the other tabs to drop theirs. */
export function announceLogout() {
  localStorage.removeItem(STORAGE_KEY);
  logouts.postMessage(null);
}

/** @param {() => void} listener Called when another tab logs out. */
export const onLogout = (listener) => logouts.addEventListener("message", listener);
