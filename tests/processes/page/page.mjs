// Looks at the page of a node as an operator does: in a wide and a narrow window, light and dark, with and without a
// mouse. Arguments: where playwright-core is, the browser, the page, and a directory for screenshots. It says on standard
// output what it has seen, and waits for a line on standard input before it goes on.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

const [modules, executablePath, address, pictures] = process.argv.slice(2);
const { chromium } = createRequire(`${modules}/`)("playwright-core");
const orders = createInterface({ input: process.stdin })[Symbol.asyncIterator]();

// The timeout for expected events; the machine may be busy.
const PATIENCE_MS = 60_000;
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

const textOf = (page, selector) => page.locator(selector).innerText();

async function waitForText(page, selector, text) {
  try {
    await page.locator(selector).filter({ hasText: text }).waitFor({ timeout: PATIENCE_MS });
  } catch (error) {
    throw new Error(`${selector} says "${await textOf(page, selector)}", not "${text}"`, { cause: error });
  }
}

async function open(browser, { width, colorScheme }) {
  const context = await browser.newContext({ viewport: { width, height: 900 }, colorScheme });
  const page = await context.newPage();
  const view = { page, name: `${width}-${colorScheme}`, errors: [], questions: [] };
  page.on("console", (message) => message.type() === "error" && view.errors.push(message.text()));
  page.on("pageerror", (error) => view.errors.push(String(error)));
  page.on("request", (request) => request.url().includes("/debug/") && view.questions.push(performance.now()));
  await page.goto(address);
  return view;
}

/** What must hold of the page whatever it says. */
async function check({ page, name, errors }, what) {
  assert.deepEqual(errors, [], name);
  const [content, window] = await page.evaluate(() => [document.documentElement.scrollWidth, innerWidth]);
  assert.ok(content <= window, `${name}: ${content} pixels wide in a window of ${window}`);
  await page.screenshot({ path: `${pictures}/${what}-${name}.png`, fullPage: true });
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
  await page.locator("#operations path[d*=L]").waitFor({ state: "attached", timeout: PATIENCE_MS });
  for (const tile of ["#errors", "#sync", "#room", "#lag"]) await waitForText(page, `${tile} .value`, /\d/);
  assert.equal(await page.locator("#nodes tr").count(), 3, name);
  for (const node of [1, 2, 3]) {
    await waitForText(page, `#nodes tr:nth-child(${node})`, new RegExp(`^Node ${node}\\s*answers`));
  }
  await page.locator("#actors button", { hasText: "/gateway" }).waitFor({ timeout: PATIENCE_MS });
  const headings = await page.getByRole("heading").allInnerTexts();
  assert.deepEqual(headings.slice(-2), ["Nodes", "Actors of node 1"], name);
}

/** The messages of an actor, without a mouse. */
async function lookAtMessages({ page, name }) {
  const focused = () => page.evaluate(() => {
    const { outlineStyle } = getComputedStyle(document.activeElement);
    return [document.activeElement.textContent, outlineStyle];
  });
  let [text, outline] = await focused();
  for (let pressed = 0; !text.endsWith("/gateway"); pressed += 1) {
    assert.ok(pressed < 50, `${name}: the actor cannot be reached with Tab`);
    await page.keyboard.press("Tab");
    [text, outline] = await focused();
  }
  assert.notEqual(outline, "none", `${name}: nobody sees what has the focus`);
  await page.keyboard.press("Enter");
  await page.locator(".messages tbody tr", { hasText: "Input" }).first().waitFor({ timeout: PATIENCE_MS });
  assert.equal(await page.locator("#actors [aria-expanded=true]").innerText(), text, name);
}

/** One question a second, and none while nobody looks. */
async function checkThatItIsCheap({ page, name, questions }) {
  const seconds = (questions.at(-1) - questions[0]) / 1000;
  assert.ok(questions.length <= seconds + 2, `${name}: ${questions.length} questions in ${seconds} s`);
  await page.evaluate(() => Object.defineProperty(document, "hidden", { get: () => true, configurable: true }));
  // A request may be in flight.
  await page.waitForTimeout(1500);
  const before = questions.length;
  await page.waitForTimeout(2500);
  assert.equal(questions.length, before, `${name}: it asks in a hidden tab`);
  await page.evaluate(() => delete document.hidden);
}

const browser = await chromium.launch({ executablePath, chromiumSandbox: process.getuid() !== 0 });
try {
  const views = [];
  for (const view of VIEWS) views.push(await open(browser, view));
  for (const view of views) {
    await lookAtWhole(view);
    await check(view, "whole");
    await lookAtMessages(view);
    await check(view, "messages");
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
  await page.getByRole("alert").filter({ hasText: "This node has not answered since" }).waitFor({ timeout: PATIENCE_MS });
  await page.screenshot({ path: `${pictures}/silent.png`, fullPage: true });
  await seen("the node of the page does not answer");
  await page.getByRole("alert").waitFor({ state: "hidden", timeout: PATIENCE_MS });
  await waitForText(page, "#verdict", /^Serving/);
  console.log("it answers again");
} finally {
  await browser.close();
}
