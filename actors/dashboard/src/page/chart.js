// A sparkline. The caption below it states the maximum.

const SVG = "http://www.w3.org/2000/svg";
const WIDTH = 300;
const HEIGHT = 60;

/** The SVG path through the numbers, with a gap for each missing value. */
function line(numbers, top) {
  const step = WIDTH / Math.max(numbers.length - 1, 1);
  let isDown = false;
  const parts = numbers.map((number, at) => {
    if (number === null) {
      isDown = false;
      return "";
    }
    const command = isDown ? "L" : "M";
    isDown = true;
    const y = HEIGHT - 2 - (number / top) * (HEIGHT - 4);
    return `${command}${(at * step).toFixed(1)} ${y.toFixed(1)}`;
  });
  return parts.join("");
}

/** Draws series to one scale, each in its class's colour. Returns the maximum, or `null` without data. */
export function draw(svg, rows) {
  const numbers = Object.values(rows).flat().filter((number) => number !== null);
  const top = Math.max(1, ...numbers);
  svg.setAttribute("viewBox", `0 0 ${WIDTH} ${HEIGHT}`);
  svg.setAttribute("preserveAspectRatio", "none");
  for (const [name, row] of Object.entries(rows)) {
    let path = svg.querySelector(`.${name}`);
    if (!path) {
      path = document.createElementNS(SVG, "path");
      path.setAttribute("class", name);
      svg.append(path);
    }
    path.setAttribute("d", line(row, top));
  }
  return numbers.length === 0 ? null : Math.max(...numbers);
}
