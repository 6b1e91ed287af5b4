// What the scripts of this folder share. Their arguments: where playwright-core is, the browser, a directory for
// screenshots, and the address of the page.

import assert from "node:assert/strict";
import { createRequire } from "node:module";

export const [modules, executablePath, pictures, address, ...more] = process.argv.slice(2);
const { chromium } = createRequire(`${modules}/`)("playwright-core");

// The timeout for expected events; the machine may be busy.
const PATIENCE_MS = 60_000;

/** Runs `look` with a function that opens the page in a window. */
export async function withBrowser(look) {
  // An emulated GPU takes more CPU than the page.
  const browser = await chromium.launch({ executablePath, chromiumSandbox: process.getuid() !== 0, args: ["--disable-gpu"] });
  async function open({ width, colorScheme }, url = address) {
    const context = await browser.newContext({ viewport: { width, height: 900 }, colorScheme });
    const page = await context.newPage();
    page.setDefaultTimeout(PATIENCE_MS);
    const view = { page, name: `${width}-${colorScheme}`, errors: [], questions: [], openedAt: performance.now() };
    page.on("console", (message) => message.type() === "error" && view.errors.push(message.text()));
    page.on("pageerror", (error) => view.errors.push(String(error)));
    page.on("request", (request) => {
      assert.equal(new URL(request.url()).origin, new URL(url).origin, "the page needs nothing from outside");
      if (request.url().includes("/debug/")) view.questions.push(performance.now());
    });
    await page.goto(url);
    return view;
  }
  try {
    await look(open);
  } finally {
    await browser.close();
  }
}

export async function waitForText(page, selector, text) {
  try {
    await page.locator(selector).filter({ hasText: text }).first().waitFor();
  } catch (error) {
    throw new Error(`${selector} says "${await page.locator(selector).allInnerTexts()}", not "${text}"`, { cause: error });
  }
}

/** What must hold of the page whatever it says. A soak takes a screenshot. */
export async function check({ page, name, errors }, what) {
  assert.deepEqual(errors, [], name);
  const [content, window] = await page.evaluate(() => [document.documentElement.scrollWidth, innerWidth]);
  assert.ok(content <= window, `${name}, ${what}: ${content} pixels wide in a window of ${window}`);
  if (process.env.QUORATE_SOAK) await page.screenshot({ path: `${pictures}/${what}-${name}.png`, fullPage: true });
}

/** Reaches a control with the Tab key, and presses Enter. */
export async function pressByKeyboard({ page, name }, label) {
  await page.getByRole("button", { name: label, exact: true }).or(page.getByRole("link", { name: label, exact: true })).first().waitFor();
  const focused = () => page.evaluate(() => {
    const element = document.activeElement;
    return [element.ariaLabel ?? element.textContent, getComputedStyle(element).outlineStyle];
  });
  let [text, outline] = await focused();
  for (let pressed = 0; text !== label; pressed += 1) {
    assert.ok(pressed < 120, `${name}: "${label}" cannot be reached with Tab`);
    await page.keyboard.press("Tab");
    [text, outline] = await focused();
  }
  assert.notEqual(outline, "none", `${name}: nobody sees what has the focus`);
  await page.keyboard.press("Enter");
}
