// Formats numbers for display.

const NONE = "–";

export function count(number) {
  if (number === null || number === undefined) return NONE;
  return number.toLocaleString("en", { maximumFractionDigits: 0 });
}

/** Formats a duration given in microseconds. */
export function time(us) {
  if (us === null || us === undefined) return NONE;
  if (us < 1000) return `${us} µs`;
  if (us < 1e6) return `${(us / 1000).toFixed(us < 9950 ? 1 : 0)} ms`;
  return `${(us / 1e6).toFixed(1)} s`;
}

export function bytes(number) {
  if (number === null || number === undefined) return NONE;
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (number >= 1024 && unit < units.length - 1) {
    number /= 1024;
    unit += 1;
  }
  return `${number.toFixed(number < 10 && unit > 0 ? 1 : 0)} ${units[unit]}`;
}

/** Formats a duration given in seconds. */
export function age(seconds) {
  if (seconds === null || seconds === undefined) return NONE;
  if (seconds < 120) return `${Math.floor(seconds)} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172_800) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86_400)} days`;
}

/** "node 2", "nodes 2 and 3", "nodes 1, 2 and 3". */
export function nodes(numbers) {
  const last = numbers.at(-1);
  if (numbers.length < 2) return `node ${last}`;
  return `nodes ${numbers.slice(0, -1).join(", ")} and ${last}`;
}
