//! What people do in a browser. Both shops have the same pages: see `applications/`.

import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { rm, writeFile } from "node:fs/promises";

/** Returns the text of `#shown`. The parser can pause between an element and its text, so this waits for the whole document. */
async function shown(page) {
  await page.waitForSelector("#shown", { state: "attached" });
  await page.waitForFunction(() => document.readyState !== "loading");
  return page.locator("#shown").textContent();
}

async function submit(page) {
  await page.click("button", { noWaitAfter: true });
  return shown(page);
}

async function signIn({ page, url }, host) {
  await page.goto(url(host, "/login"));
  await page.fill("[name=user]", "Zoë");
  assert.equal(await submit(page), "Zoë");
}

/** The session is one cookie among several, and Django also wants its cookie against forged requests. */
async function staysSignedIn(fixture, host) {
  const { page, url, isSecure } = fixture;
  await signIn(fixture, host);
  await page.goto(url(host, "/me"));
  assert.equal(await shown(page), "Zoë");
  const protocol = await page.evaluate(() => performance.getEntriesByType("navigation")[0].nextHopProtocol);
  assert.equal(protocol, isSecure ? "h2" : "http/1.1");
  assert.ok((await page.context().cookies()).length >= 3);
}

async function uploads({ page, url }, host) {
  const buffer = randomBytes(3 << 20);
  await page.goto(url(host, "/upload"));
  await page.setInputFiles("[name=file]", { name: "photo.jpg", mimeType: "image/jpeg", buffer });
  assert.equal(await submit(page), createHash("sha256").update(buffer).digest("hex"));
}

/** The application sends the end of the page only after the browser has shown its start. */
async function streams({ page, url, dir }, host) {
  await rm(`${dir}/go-on`, { force: true });
  const answer = await page.goto(url(host, "/stream"), { waitUntil: "commit" });
  await page.waitForSelector("#first");
  await writeFile(`${dir}/go-on`, "");
  assert.equal(await shown(page), "in time");
  assert.equal(answer.headers()["content-encoding"], "gzip");
}

function shop(host) {
  return async (fixture) => {
    await staysSignedIn(fixture, host);
    await uploads(fixture, host);
    await streams(fixture, host);
  };
}

async function forwardAuth(fixture) {
  const { page, url } = fixture;
  assert.equal((await page.goto(url("guarded", "/me"))).status(), 401);
  await signIn(fixture, "guarded");
}

/** A page asks for many files at once, each with the password. */
async function basicAuth({ page, url }) {
  await page.goto(url("user:secret@staff", "/me"));
  const all = () => Promise.all(Array.from({ length: 30 }, (_, at) => fetch(`${location.origin}/me?${at}`).then((answer) => answer.status)));
  assert.deepEqual(await page.evaluate(all), Array(30).fill(200));
}

async function webSocket({ page, url }) {
  await page.goto(url("php", "/me"));
  const talk = (address) =>
    new Promise((resolve, reject) => {
      const socket = new WebSocket(address, "chat");
      const sizes = [];
      socket.onerror = () => reject(new Error("the WebSocket failed"));
      socket.onopen = () => ["hello", "x".repeat(500000)].forEach((message) => socket.send(message));
      socket.onmessage = ({ data }) => sizes.push(data.length) === 2 && socket.close(1000);
      socket.onclose = ({ code }) => resolve({ sizes, code, protocol: socket.protocol });
    });
  const talked = await page.evaluate(talk, url("websocket", "/").replace("http", "ws"));
  assert.deepEqual(talked, { sizes: [5, 500000], code: 1000, protocol: "chat" });
}

export const cases = [
  ["PHP: session, upload, streamed page", shop("php")],
  ["Django: session, upload, streamed page", shop("django")],
  ["forwardauth by a session of PHP", forwardAuth],
  ["basicauth", basicAuth],
  ["WebSocket", webSocket],
];
