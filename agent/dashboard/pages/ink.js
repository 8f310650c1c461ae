//! Shapes and colours of the cells on the picture's canvas.

const CORNERS = [
  [0.5, 0],
  [1, 0.25],
  [1, 0.75],
  [0.5, 1],
  [0, 0.75],
  [0, 0.25],
];

/** Adds a pointy-top hexagon to the path. A filled path needs no closing. */
export function hexagon(context, { x, y, size }) {
  const width = size * 0.866;
  context.moveTo(x + width / 2, y);
  for (let at = 1; at < 6; at += 1) context.lineTo(x + CORNERS[at][0] * width, y + CORNERS[at][1] * size);
}

/** Fills a hexagon with rounded corners. */
export function rounded(context, x, y, size) {
  const width = size * 0.866;
  context.beginPath();
  context.moveTo(x + width * 0.25, y + size * 0.125);
  CORNERS.forEach(([right, down], at) => {
    const [nextRight, nextDown] = CORNERS[(at + 1) % 6];
    context.arcTo(x + right * width, y + down * size, x + nextRight * width, y + nextDown * size, size * 0.12);
  });
  context.fill();
}

/** Returns a fill that rises from the bottom with the task's load. */
export function loadGradient(context, { y, size, level }, full, pale) {
  if (level <= 0.01) return pale;
  if (level >= 0.99) return full;
  const gradient = context.createLinearGradient(0, y, 0, y + size);
  gradient.addColorStop(1 - level, pale);
  gradient.addColorStop(1 - level, full);
  return gradient;
}

/** Reads the rim, full and pale colours from the style sheet, by health and appearance. */
export function readColours() {
  const probe = document.createElement("i");
  document.body.append(probe);
  const read = (name) => {
    probe.className = `swatch ${name}`;
    const style = getComputedStyle(probe);
    return [style.color, style.backgroundColor, style.outlineColor];
  };
  const colours = { starts: read("starts"), failed: read("failed"), ink: read("ink")[0] };
  for (const health of ["working", "unknown", "warning", "error"]) {
    colours[health] = read(`is-${health}`);
    colours[`done ${health}`] = read(`done is-${health}`);
  }
  probe.remove();
  return colours;
}
