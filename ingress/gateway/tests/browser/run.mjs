//! Starts the applications and the browser, and runs the cases of `cases.mjs` over HTTP/2 and over HTTP/1.1. The arguments are the address
//! for the applications, the gateway's ports for HTTP and HTTPS, and a directory for files.

import { spawn } from "node:child_process";
import { createRequire } from "node:module";
import { connect } from "node:net";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { cases } from "./cases.mjs";

const { chromium } = createRequire(import.meta.url)("playwright-core");
const TIMEOUT_MS = 45000;
/** Debian's packages are for Debian's Python. */
const PYTHON = "/usr/bin/python3";

const [address, http, https, dir] = process.argv.slice(2);
const settings = [`session.save_path=${dir}`, "upload_max_filesize=20M", "post_max_size=20M", "output_buffering=0"];
/** By default, gunicorn closes a connection after 2 idle seconds. A busy machine can delay a POST until then. */
const gunicorn = ["--threads", "4", "--keep-alive", "600", "--timeout", "600"];
const applications = [
  [8001, "php", [...settings.flatMap((setting) => ["-d", setting]), "-S", `${address}:8001`, "shop.php"]],
  [8002, PYTHON, ["-m", "gunicorn", ...gunicorn, "--bind", `${address}:8002`, "shop:application"]],
  [8003, PYTHON, ["echo.py", address, "8003"]],
];

async function listening(port) {
  for (const end = Date.now() + TIMEOUT_MS; Date.now() < end; await setTimeout(100)) {
    const socket = connect(port, address);
    const isOpen = await new Promise((resolve) => socket.on("connect", () => resolve(true)).on("error", () => resolve(false)));
    socket.destroy();
    if (isOpen) return;
  }
  throw new Error(`no application listens on port ${port}`);
}

async function run(browser, name, test, scheme) {
  const context = await browser.newContext({ ignoreHTTPSErrors: true });
  const page = await context.newPage();
  page.setDefaultTimeout(TIMEOUT_MS);
  const url = (host, path) => `${scheme}://${host}.test:${scheme === "https" ? https : http}${path}`;
  const failure = await test({ page, url, dir, isSecure: scheme === "https" }).then(() => "", (error) => error.stack);
  await context.close();
  console.log(`${name}, over ${scheme} ... ${failure ? `FAILED\n${failure}` : "ok"}`);
  return !failure;
}

let log = "";
const env = { ...process.env, FOLDER: dir, PYTHONDONTWRITEBYTECODE: "1" };
const cwd = fileURLToPath(new URL("applications", import.meta.url));
const children = applications.map(([, program, words]) => spawn(program, words, { cwd, env, stdio: ["ignore", "ignore", "pipe"] }));
for (const child of children) {
  child.on("error", (error) => (log += `${error}: run \`cargo xtask setup\`\n`)).stderr.on("data", (text) => (log += text));
}
process.exitCode = 1;
try {
  const args = ["--no-sandbox", "--no-proxy-server", "--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND"];
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM || "/usr/bin/chromium", args });
  try {
    await Promise.all(applications.map(([port]) => listening(port)));
    const results = [];
    for (const [name, test] of cases) {
      for (const scheme of ["https", "http"]) results.push(await run(browser, name, test, scheme));
    }
    if (results.every(Boolean)) process.exitCode = 0;
  } finally {
    await browser.close();
  }
} finally {
  for (const child of children) child.kill("SIGINT");
  if (process.exitCode) console.error(log.slice(-4000));
}
