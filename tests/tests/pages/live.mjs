//! Runs one case of `live_cases.mjs` against a real swarm. The arguments are the directory for screenshots, and the case.
//!
//! `tests/tests/web/dashboard_browser.rs` starts this program. Each line of its output asks for a command on a node, and the next
//! line of its input has the result.

import { mkdir } from "node:fs/promises";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import * as cases from "./live_cases.mjs";

const { chromium } = createRequire(import.meta.url)("playwright-core");
const TIMEOUT_MS = 90000;

const [folder, name] = process.argv.slice(2);
const input = createInterface({ input: process.stdin });
const responses = input[Symbol.asyncIterator]();

async function perform(node, action, ...words) {
  console.log(JSON.stringify({ node, action, arguments: words }));
  const { value, done } = await responses.next();
  if (done) throw new Error("the test has ended");
  const { output, error } = JSON.parse(value);
  if (error) throw new Error(error);
  return output;
}

const docker = (...words) => perform(1, "docker", ...words);
const skep = (...words) => perform(1, "skep", ...words);

/** Returns a link to the second manager, which did not turn the dashboard on. */
const newLink = async (...options) => new URL((await perform(2, "skep", "ui", "link", ...options)).split(/\s/)[0]);

await mkdir(folder, { recursive: true });
const browser = await chromium.launch({ executablePath: "/usr/bin/chromium", args: ["--no-sandbox"] });
const context = await browser.newContext({ ignoreHTTPSErrors: true, viewport: { width: 1280, height: 900 } });
context.setDefaultTimeout(TIMEOUT_MS);
const page = await context.newPage();
const errors = [];
context.on("weberror", (error) => errors.push(error.error().stack));
try {
  const link = await newLink("--allow-changes");
  const open = (path) => page.goto(`${link.origin}${path}${link.hash}`);
  await cases[name]({ page, open, link, newLink, docker, skep, perform, folder });
  if (errors.length > 0) throw new Error(errors.join("\n"));
} catch (error) {
  process.exitCode = 1;
  console.error(error, `\nthe page shows:\n${(await page.locator("body").innerText()).replace(/\s+/g, " ").slice(0, 3000)}`);
} finally {
  await browser.close();
  input.close();
}
