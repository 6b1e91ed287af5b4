// What limits this node while its clients wait.

import { byId, setText } from "./dom.js";
import { count, time } from "./words.js";

/**
 * @typedef {object} Load
 * @property {string | null} limited_by
 * @property {number} waiting_clients
 * @property {number} waited_us
 * @property {{client: string, command: string, waiting: number}[]} crowds
 */

/** @type {Record<string, string>} */
const WORDS = { cpu: "Its CPU", disk: "Its disk", memory: "Its memory", "hot-key": "A hot key", replica: "Another replica" };

/** @param {Load | undefined} load */
export function show(load) {
  byId("limit")?.toggleAttribute("hidden", !load);
  if (!load) return;
  const crowds = load.crowds.map(({ client, command, waiting }) => `${count(waiting)} of ${client} with ${command}`);
  const now = load.limited_by ? `${count(load.waiting_clients)} clients wait: ${crowds.join(", ")}` : "No client waits";
  setText(byId("limit-name"), load.limited_by ? (WORDS[load.limited_by] ?? load.limited_by) : "Nothing");
  setText(byId("limit-note"), `${now}. They have waited ${time(load.waited_us)} in all`);
}
