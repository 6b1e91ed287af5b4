// Looks into a cluster under load and injects faults, in a wide and a narrow window. The page is that of node 1, which
// serves the clients.

import assert from "node:assert/strict";

import { check, pressByKeyboard, waitForText, withBrowser } from "./browser.mjs";

const go = (view, name) => view.page.getByRole("link", { name, exact: true }).click();
const click = (view, name) => view.page.getByRole("button", { name, exact: true }).click();
const restartsOf = (actor) => `[data-actor="${actor}"] td:last-child`;

async function crashAnActor(view, actor) {
  await pressByKeyboard(view, "Mailboxes");
  await pressByKeyboard(view, actor);
  await waitForText(view.page, "#messages", "Last messages");
  await waitForText(view.page, restartsOf(actor), /^0$/);
  await click(view, `Crash ${actor}`);
  await waitForText(view.page, "#injected code", `/debug/v1/faults/crash?actor=${actor}'`);
  await waitForText(view.page, restartsOf(actor), /^1$/);
  await waitForText(view.page, "#messages", "injected crash");
  assert.doesNotMatch(await view.page.locator("#mailboxes").innerText(), /courier|steward/i);
  await check(view, "mailboxes");
  await click(view, "Close");
}

async function followAWrite(view) {
  const { page } = view;
  await go(view, "Writes");
  const isWhole = () => {
    const rows = [...document.querySelectorAll("#diagram li")].map((row) => row.textContent).join("\n");
    const has = [/gateway.*Input/, /clerk/, /rsm/, /n1\/journal/, /n[23]\/journal/, /answers \w+ after/].every((step) => step.test(rows));
    if (has) document.getElementById("freeze").click();
    return has;
  };
  await page.waitForFunction(isWhole);
  await check(view, "write");
  const paused = await page.locator("#diagram").innerText();
  const asked = view.questions.length;
  while (view.questions.length < asked + 6) await page.waitForRequest(/nodes/);
  assert.equal(await page.locator("#diagram").innerText(), paused, "a paused diagram stays");
  const slowest = page.locator("#slow button").first();
  await slowest.click();
  await waitForText(page, "#followed", await slowest.innerText());
  await waitForText(page, "#diagram li.answer", "answers");
  await check(view, "slow-command");
  await click(view, "Resume");
}

async function cutOffANode(view) {
  const { page } = view;
  await go(view, "Logs");
  await page.locator("#logs th.leader").first().waitFor();
  // The leader may change at any time. With both links cut, n3 misses the messages of any leader.
  const links = ["n1 – n3", "n2 – n3"];
  await go(view, "Map");
  for (const link of links) {
    await click(view, `Cut ${link}`);
    await page.getByRole("button", { name: `Heal ${link}`, exact: true }).waitFor();
  }
  await waitForText(page, "#map .link.cut", "cut");
  await check(view, "map");
  await click(view, "Close");
  await go(view, "Writes");
  for (const link of links) await waitForText(page, "#followed", `The link between ${link.replace("–", "and")} is cut.`);
  await page.waitForFunction(() => document.querySelector("#diagram .arrow.lost") && !document.getElementById("freeze").click());
  await waitForText(page, "#diagram li", "does not reach n");
  await check(view, "write-with-a-cut");
  await click(view, "Resume");
  await go(view, "Logs");
  await page.locator("#logs .slot.missing").first().waitFor();
  await check(view, "logs");
  await go(view, "Map");
  for (const link of links) await click(view, `Heal ${link}`);
  await page.locator("#map .link.cut").first().waitFor({ state: "detached" });
}

async function killANode(view) {
  await click(view, "Kill n3");
  await waitForText(view.page, "#map-nodes li", /n3 no answer/);
  await waitForText(view.page, "#map-nodes li", /n3 up/);
  await click(view, "Freeze n1");
  await waitForText(view.page, "#stuck", "n1 is frozen.");
  await waitForText(view.page, "#map-nodes li", /n1 up/);
}

async function stallAnActor(views) {
  const [view] = views;
  await go(view, "Mailboxes");
  await click(view, "n1/gateway");
  await click(view, "Stall n1/gateway");
  const report = /n1\/gateway is stuck: it has been at Stall for .*?s\./;
  await Promise.all(views.map(async (view) => {
    await waitForText(view.page, "#stuck", report);
    await check(view, "stuck");
  }));
}

await withBrowser(async (open) => {
  const views = [];
  for (const [window, actor] of [[{ width: 1280, colorScheme: "light" }, "n2/g1/rsm"], [{ width: 400, colorScheme: "dark" }, "n3/g1/rsm"]]) {
    const view = await open(window);
    views.push(view);
    await followAWrite(view);
    await crashAnActor(view, actor);
    await cutOffANode(view);
  }
  await killANode(views[0]);
  await stallAnActor(views);
});
