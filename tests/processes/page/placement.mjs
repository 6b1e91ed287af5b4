// Looks at the groups of a divided store, and pauses its moves by keyboard. Arguments: as for page.mjs.

import assert from "node:assert/strict";
import { createRequire } from "node:module";

const [modules, executablePath, address, pictures] = process.argv.slice(2);
const { chromium } = createRequire(`${modules}/`)("playwright-core");
const PATIENCE_MS = 60_000;

const browser = await chromium.launch({ executablePath, chromiumSandbox: process.getuid() !== 0 });
try {
  const page = await browser.newPage();
  page.setDefaultTimeout(PATIENCE_MS);
  const errors = [];
  page.on("pageerror", (error) => errors.push(String(error)));
  await page.goto(address);
  await page.locator("#moves li").filter({ hasText: "n3 gives away its replicas, since it was removed" }).waitFor();
  await page.locator("#moving").filter({ hasText: "Further moves are paused." }).waitFor();
  assert.equal(await page.locator("#groups tr").count(), 4);
  for (const width of [1280, 400]) {
    await page.setViewportSize({ width, height: 900 });
    assert.ok((await page.evaluate(() => document.documentElement.scrollWidth)) <= width);
    await page.locator("#placement").screenshot({ path: `${pictures}/placement-${width}.png` });
  }
  await page.getByRole("button", { name: "Resume" }).press("Enter");
  await page.locator("#moving").filter({ hasText: /^Nothing moves\.$/ }).waitFor();
  assert.equal(await page.locator("#groups tr").count(), 1);
  assert.deepEqual(errors, []);
} finally {
  await browser.close();
}
