// Looks at the groups of a sharded store, and resumes its moves by keyboard.

import assert from "node:assert/strict";

import { address, check, pressByKeyboard, waitForText, withBrowser } from "./browser.mjs";

await withBrowser(async (open) => {
  let view;
  for (const window of [{ width: 400, colorScheme: "dark" }, { width: 1280, colorScheme: "light" }]) {
    view = await open(window, `${address}#shards`);
    await waitForText(view.page, "#moves li", "n3 gives away its replicas, since it was removed");
    await waitForText(view.page, "#moving", "Further moves are paused.");
    assert.equal(await view.page.locator("#groups tr").count(), 4);
    await waitForText(view.page, "#families li", "<b>cache:*: forbidden, since an operator has forbidden it");
    await check(view, "shards");
  }
  await pressByKeyboard(view, "Resume");
  await waitForText(view.page, "#moving", /^Nothing moves\.$/);
  assert.equal(await view.page.locator("#groups tr").count(), 1);
  assert.deepEqual(view.errors, []);
});
