// The cluster's recent load, merged from each node's history.

/** Each node's latest history. It is kept when the node stops responding. */
const histories = new Map();

export function remember(nodes, now) {
  for (const { node, history } of nodes) {
    if (history) histories.set(node, { at: now, history });
  }
}

/** One series for all nodes, oldest first. `join` combines samples of the same interval. */
export function row(field, join, now) {
  const rows = [...histories.values()].map(({ at, history }) => {
    const missed = Math.floor((now - at) / history.interval_ms);
    return [...history[field], ...Array(missed).fill(null)].slice(missed);
  });
  const length = Math.max(0, ...rows.map((numbers) => numbers.length));
  return Array.from({ length }, (_, at) => {
    const numbers = rows.map((numbers) => numbers[numbers.length - length + at] ?? null);
    return numbers.reduce((a, b) => (a === null ? b : b === null ? a : join(a, b)), null);
  });
}

/** The seconds covered by a series of this length. */
export function seconds(length) {
  const interval = [...histories.values()][0]?.history.interval_ms ?? 0;
  return (length * interval) / 1000;
}
