// The values that this node keeps on disk.

import { byId, setText } from "./dom.js";
import { bytes, count } from "./words.js";

/**
 * @typedef {object} Figures
 * @property {number} cold_keys
 * @property {number} cold_bytes
 * @property {number} resident_bytes
 * @property {number} cache_bytes
 * @property {number} cache_hits
 * @property {number} cache_misses
 */

/** @param {Figures | undefined} figures */
export function show(figures) {
  byId("cold")?.toggleAttribute("hidden", !figures);
  if (!figures) return;
  const reads = figures.cache_hits + figures.cache_misses;
  const hits = reads > 0 ? `, which served ${Math.floor((100 * figures.cache_hits) / reads)} % of their reads` : "";
  setText(byId("cold-bytes"), bytes(figures.cold_bytes));
  const memory = `${bytes(figures.resident_bytes)} stay in memory, besides a cache of ${bytes(figures.cache_bytes)}`;
  setText(byId("cold-note"), `${count(figures.cold_keys)} values; ${memory}${hits}`);
}
