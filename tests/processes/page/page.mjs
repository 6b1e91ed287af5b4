// Looks at the state of the service as an operator does: in a wide and a narrow window, light and dark. It says on standard
// output what it has seen, and waits for a line on standard input before it goes on.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";

import { check, pictures, waitForText, withBrowser } from "./browser.mjs";

const orders = createInterface({ input: process.stdin })[Symbol.asyncIterator]();

// The last one has the most to show.
const VIEWS = [
  { width: 400, colorScheme: "dark" },
  { width: 400, colorScheme: "light" },
  { width: 1280, colorScheme: "dark" },
  { width: 1280, colorScheme: "light" },
];

/** Tells the test what was seen, and waits until it has done the next thing. */
async function seen(what) {
  console.log(what);
  const { done } = await orders.next();
  assert.ok(!done, "the test has gone");
}

/** All nodes answer and clients are at work. */
async function lookAtWhole(view) {
  const { page, name } = view;
  await waitForText(page, "#verdict", /^Serving$/);
  await waitForText(page, "#reason", "All 3 nodes answer.");
  await waitForText(page, "#leaders", /^Node \d leads\.$/);
  // The last interval that is over has commands in it, and there is a line to be drawn.
  await waitForText(page, "#operations .value", /[1-9]/);
  await waitForText(page, "#late", /[µm]?s$/);
  await page.locator("#operations path[d*=L]").waitFor({ state: "attached" });
  for (const tile of ["#errors", "#sync", "#room", "#lag"]) await waitForText(page, `${tile} .value`, /\d/);
  assert.equal(await page.locator("#nodes tr").count(), 3, name);
  for (const node of [1, 2, 3]) {
    await waitForText(page, `#nodes tr:nth-child(${node})`, new RegExp(`^Node ${node}\\s*answers`));
  }
}

/** Five questions a second, and none while nobody looks. */
async function checkThatItIsCheap({ page, name, questions, openedAt }) {
  // A busy browser reports its first request late, so that cannot start the clock.
  const seconds = (questions.at(-1) - openedAt) / 1000;
  assert.ok(questions.length <= 5 * seconds + 3, `${name}: ${questions.length} questions in ${seconds} s`);
  await page.evaluate(() => Object.defineProperty(document, "hidden", { get: () => true, configurable: true }));
  // A request may be in flight.
  await page.waitForTimeout(1500);
  const before = questions.length;
  await page.waitForTimeout(2500);
  assert.equal(questions.length, before, `${name}: it asks in a hidden tab`);
  await page.evaluate(() => delete document.hidden);
}

await withBrowser(async (open) => {
  const views = [];
  for (const view of VIEWS) views.push(await open(view));
  for (const view of views) {
    await lookAtWhole(view);
    await check(view, "whole");
  }
  await checkThatItIsCheap(views[0]);

  await seen("all nodes answer");
  for (const view of views) {
    await waitForText(view.page, "#verdict", "Serving, but node 3 does not answer");
    await waitForText(view.page, "#nodes tr:last-child", /Node 3\s*does not answer/);
    await waitForText(view.page, "#nodes tr:first-child", /Node 1\s*answers/);
    await check(view, "without-node-3");
  }

  await seen("node 3 does not answer");
  const { page } = views.at(-1);
  await page.getByRole("alert").filter({ hasText: "This node has not answered since" }).waitFor();
  await page.screenshot({ path: `${pictures}/silent.png`, fullPage: true });
  await seen("the node of the page does not answer");
  await page.getByRole("alert").waitFor({ state: "hidden" });
  await waitForText(page, "#verdict", /^Serving/);
  console.log("it answers again");
});
