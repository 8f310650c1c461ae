//! A swarm with many long names, and the checks that its pages are readable. The cases with fixed data and with real nodes share them.

import assert from "node:assert/strict";

const STACKS = ["customer-portal-production", "customer-portal-preview", "billing", "monitoring", "search-cluster", "media", "internal-tools"];
const ROLES = ["web", "api", "db", "cache", "scheduler", "notification-worker-mail", "notification-worker-push", "image-resizer", "migrations"];

/** 62 services in seven stacks, as `[stack, name]`. The longest names have 51 characters. */
export const SERVICES = STACKS.flatMap((stack) => ROLES.map((role) => [stack, `${stack}_${role}`])).slice(0, 62);
export const LONGEST = "customer-portal-production_notification-worker-mail";

export const LOOKS = [390, 1280].flatMap((width) => ["light", "dark"].map((colorScheme) => ({ width, colorScheme })));

/** Returns the texts of names that are cut off, or that leave their row of the picture. */
function unreadableNames() {
  const isCut = (name) => {
    const row = name.closest(".row");
    const [own, around] = [name, row ?? name].map((one) => one.getBoundingClientRect());
    return name.scrollWidth > name.clientWidth + 1 || own.top < around.top - 1 || own.bottom > around.bottom + 1;
  };
  return [...document.querySelectorAll(".word, .stack-name, .head > a")].filter(isCut).map((name) => name.textContent);
}

/** `pages` maps the name of each screenshot to a path, and a selector that matches once the page has loaded. */
export async function checkPages(page, open, pages, prefix) {
  for (const [name, [path, selector]] of Object.entries(pages)) {
    await open(path);
    for (const { width, colorScheme } of LOOKS) {
      await page.setViewportSize({ width, height: 900 });
      await page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
      await page.locator(selector).first().waitFor();
      // The picture follows a new width in the next frames.
      await page.waitForFunction(() => {
        const [picture, canvas] = [".picture", ".canvas"].map((selector) => document.querySelector(selector));
        return !picture || canvas?.clientWidth === picture.clientWidth;
      });
      await page.screenshot({ path: `${prefix}-${name}-${width}-${colorScheme}.png`, fullPage: true });
      const size = await page.evaluate(() => ({ width: document.documentElement.scrollWidth, height: document.documentElement.scrollHeight }));
      assert.ok(size.width <= width, `${name} is ${size.width} pixels wide in a window of ${width}`);
      assert.ok(name !== "services" || size.height < 5500, `${name} is ${size.height} pixels long`);
      assert.deepEqual(await page.evaluate(unreadableNames), [], `${name} at ${width} pixels`);
    }
  }
}

/** The pages of a swarm with these services. */
export const pagesOf = (node) => ({
  swarm: ["/", ".cell"],
  services: ["/view/services", "tbody tr"],
  service: [`/view/services/${LONGEST}`, ".lines p"],
  nodes: ["/view/nodes", "tbody tr"],
  node: [`/view/nodes/${node}`, "tbody tr"],
  networks: ["/view/networks", ".cards .object"],
  connections: ["/view/connections", "text=Loaded"],
  ingress: ["/view/ingress", ".route"],
  volumes: ["/view/volumes", "tbody tr"],
  cron: ["/view/cron", ".cards li"],
  events: ["/view/events", ".events li"],
});

/** A stack's name appears once. Collapsing the stack hides its services on both pages that list them. */
export async function checkStacks(page, open) {
  const [stack] = STACKS;
  const heading = page.getByRole("heading", { name: stack }).getByRole("button");
  const links = page.locator(`:is(.row, tbody) a[href^="/view/services/${stack}_"]`);
  await open("/view/services");
  await links.nth(ROLES.length - 1).waitFor();
  assert.deepEqual(await links.allInnerTexts(), ROLES.toSorted());
  await heading.click();
  await heading.getByText(`${ROLES.length} services`).waitFor();
  assert.equal(await links.count(), 0);
  await open("/");
  await heading.getByText(`${ROLES.length} services`).waitFor();
  assert.equal(await links.count(), 0);
  await heading.click();
  await links.nth(ROLES.length - 1).waitFor();
}
