//! Runs the cases of `cases.mjs`, each with a manager and a page of its own, and says which failed. The first argument is the folder for
//! pictures; others are parts of the names to run.

import { mkdir } from "node:fs/promises";
import { createRequire } from "node:module";
import { cases } from "./cases.mjs";
import { Manager, TOKEN } from "./server.mjs";

const { chromium } = createRequire(import.meta.url)("playwright-core");
const TIMEOUT_MS = 45000;
/** As many as keep two processors busy. */
const AT_ONCE = 3;

const [folder, ...words] = process.argv.slice(2);

/** What a case works with. Whatever a page complains about is in `wrong`. */
async function stage(browser, options) {
  const manager = new Manager();
  const address = await manager.start();
  const context = await browser.newContext({ viewport: { width: 1280, height: 900 }, ...options });
  const page = await context.newPage();
  page.setDefaultTimeout(TIMEOUT_MS);
  const wrong = [];
  page.on("console", (message) => message.type() === "error" && !/status of 40[01]/.test(message.text()) && wrong.push(message.text()));
  page.on("pageerror", (error) => wrong.push(error.stack));
  page.on("request", (request) => request.url().startsWith(address) || wrong.push(`a request to ${request.url()}`));
  const open = (path = "/", token = TOKEN) => page.goto(`${address}${path}#${token}`);
  const end = async () => {
    await context.close();
    manager.stop();
  };
  return { manager, page, open, wrong, folder, end };
}

async function run(browser, [name, test, options]) {
  const begin = performance.now();
  const here = await stage(browser, options);
  let failure = "";
  try {
    await test(here);
    if (here.wrong.length > 0) throw new Error(`the page complains:\n${here.wrong.join("\n")}`);
  } catch (error) {
    failure = error.stack;
    await here.page.screenshot({ path: `${folder}/failed-${name}.png` }).catch(() => {});
  }
  await here.end();
  console.log(`${name} ... ${failure ? `FAILED\n${failure}` : "ok"} (${((performance.now() - begin) / 1000).toFixed(1)} s)`);
  return !failure;
}

await mkdir(folder, { recursive: true });
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM || "/usr/bin/chromium", args: ["--no-sandbox"] });
const left = cases.filter(([name]) => words.length === 0 || words.some((word) => name.includes(word)));
const results = [];
const work = async () => {
  for (let next = left.shift(); next; next = left.shift()) results.push(await run(browser, next));
};
await Promise.all(Array.from({ length: AT_ONCE }, work));
await browser.close();
process.exitCode = results.length > 0 && results.every(Boolean) ? 0 : 1;
