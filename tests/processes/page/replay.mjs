// Steps through a simulated run that breaks a rule, and through a saved trace. A further argument: the second page.

import assert from "node:assert/strict";

import { check, more, pressByKeyboard, waitForText, withBrowser } from "./browser.mjs";

const CURRENT = "#replay-diagram [aria-current=step]";

await withBrowser(async (open) => {
  for (const window of [{ width: 1280, colorScheme: "light" }, { width: 400, colorScheme: "dark" }]) {
    const view = await open(window);
    const { page } = view;
    const shown = () => Promise.all(["#step", "#states"].map((selector) => page.locator(selector).innerText()));
    await waitForText(page, "#stuck", "This run breaks the rule");
    await waitForText(page, `${CURRENT}.alarm`, "simulator");
    await check(view, "replay-first-fault");
    const first = await shown();
    for (let step = 0; step < 30; step += 1) await page.keyboard.press("ArrowRight");
    const later = await shown();
    assert.ok(later[0] !== first[0] && later[1] !== first[1], "the steps change the cores");
    for (let step = 0; step < 30; step += 1) await page.keyboard.press("ArrowLeft");
    assert.deepEqual(await shown(), first);
    await pressByKeyboard(view, "Broken rule");
    await waitForText(page, CURRENT, "VIOLATION");
    await waitForText(page, "#states", "leader in");
    await check(view, "replay-broken-rule");
    await pressByKeyboard(view, "Previous fault");
    await waitForText(page, `${CURRENT}.alarm`, "Fault: ");
  }
  const view = await open({ width: 1280, colorScheme: "dark" }, more[0]);
  await waitForText(view.page, "#step", /^Step 1 of/);
  await view.page.locator("#position").press("End");
  await waitForText(view.page, "#states", "applied through");
  await check(view, "replay-of-a-trace");
});
