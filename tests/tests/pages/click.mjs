//! Opens the dashboard of a running swarm by its link, scales a service there, and waits until the page shows that all its tasks run.
//! Arguments: the link, the service, and how many tasks it is to have.

import { createRequire } from "node:module";

const { chromium } = createRequire(import.meta.url)("playwright-core");
const [link, service, wanted] = process.argv.slice(2);

const browser = await chromium.launch({ executablePath: "/usr/bin/chromium", args: ["--no-sandbox"] });
// The certificate is of the swarm's own authority.
const page = await browser.newPage({ ignoreHTTPSErrors: true });
page.setDefaultTimeout(40000);
const wrong = [];
page.on("console", (message) => message.type() === "error" && wrong.push(message.text()));
page.on("pageerror", (error) => wrong.push(error.stack));
try {
  await page.goto(link);
  await page.locator(".row").getByText(service, { exact: true }).click();
  await page.getByLabel("Number of tasks").fill(wanted);
  await page.getByRole("button", { name: "Scale", exact: true }).click();
  await page.getByText(`${wanted} of ${wanted} running`).waitFor();
  await page
    .locator("tbody tr.runs")
    .nth(Number(wanted) - 1)
    .waitFor();
} catch (error) {
  const shown = await page
    .locator("body")
    .innerText()
    .catch(() => "nothing");
  wrong.push(`${error.message}\nthe page shows:\n${shown.slice(0, 1500)}`);
}
await browser.close();
console.log(wrong.length > 0 ? wrong.join("\n") : `the page shows ${wanted} tasks of ${service}`);
process.exitCode = wrong.length > 0 ? 1 : 0;
