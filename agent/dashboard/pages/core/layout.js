//! Where everything stands in the picture of the swarm: a column for each node, a row for each service, and the cells of the tasks where
//! they cross, packed like a honeycomb. Pure functions.

/** Heights of a cell in pixels; the largest that fits the screen is taken. */
const SIZES = [54, 46, 38, 32, 27, 22, 18, 15, 12, 10, 8];
const MOST_COLUMN = 340;
/** The width of a cell with words beside it, if every node has room for that. */
const TOLD = 190;
/** Narrower columns have bars without words. */
export const WORDLESS = 118;
/** Narrower ones have their node's name upright. */
export const UPRIGHT = 46;
/** Narrower ones have no name, unless their node needs attention. */
export const NAMELESS = 11;

/**
 * `space`: `width` of the picture, `height` that rows should fit into, `hasTraffic` if arcs need room, and `isNarrow` on a phone, where
 * names stand above their row. `old`: the last layout, whose parts stay the same objects where they say the same.
 * Answers in pixels: `columns` and `rows` with their place. A row has the `places` of its cells by key, from its `middle`: they stay the same
 * when a row grows.
 */
export function layout(model, space, old) {
  const margin = space.isNarrow || !space.hasTraffic ? 0 : Math.min(110, space.width * 0.1);
  const left = margin + (space.isNarrow ? 0 : 206);
  const waits = model.cells.some((cell) => !cell.task.node);
  const ids = [...(waits ? [""] : []), ...model.nodes.map((node) => node.id)];
  const groups = model.services.map((service) => group(service.cells));
  const free = (space.width - left) / Math.max(1, ids.length);
  const told = TOLD * Math.max(1, ...groups.flatMap((group) => [...group.values()].map((cells) => cells.length))) + 12;
  const isTold = !space.isNarrow && told <= free && model.services.length <= 12;
  const width = Math.min(isTold ? Math.max(told, MOST_COLUMN) : MOST_COLUMN, free);
  const columns = ids.map((id, at) => ({ id, x: left + at * width, width }));
  const sizes = SIZES.filter((size) => (!space.isNarrow || size < 34) && comb(size, width).width + (width < 30 ? 0 : 6) <= width);
  const fits = (size) => rowsOf(model, groups, size, width, space).height <= space.height;
  const size = sizes.find(fits) || sizes.at(-1) || SIZES.at(-1);
  const { rows, height } = rowsOf(model, groups, size, width, space);
  const step = isTold ? TOLD : comb(size, width).step;
  rows.forEach((row, at) => {
    row.places = places(columns, groups[at], size, width, step);
  });
  return keep({ size, margin, left, height, isTold, columns, rows }, old);
}

function keep(plan, old) {
  if (!old) return plan;
  const byId = new Map(old.rows.map((row) => [row.id, row]));
  plan.rows = plan.rows.map((row) => {
    const before = byId.get(row.id);
    if (!before || !areSamePlaces(row.places, before.places)) return row;
    row.places = before.places;
    return isSame(row, before) ? before : row;
  });
  const areSame = (now, before) => now.length === before.length && now.every((one, at) => isSame(one, before[at]));
  plan.columns = areSame(plan.columns, old.columns) ? old.columns : plan.columns;
  plan.rows = areSame(plan.rows, old.rows) ? old.rows : plan.rows;
  return isSame(plan, old) ? old : plan;
}

const isSame = (one, other) => Object.keys(one).every((field) => one[field] === other[field]);

function areSamePlaces(now, old) {
  if (now.size !== old.size) return false;
  for (const [key, place] of now) {
    const before = old.get(key);
    if (!before || before.x !== place.x || before.y !== place.y) return false;
  }
  return true;
}

/** Where a cell is in the whole picture. */
export function placeOf(plan, cell) {
  const row = plan.rows.find((row) => row.id === cell.task.service);
  const place = row?.places.get(cell.key);
  return place && { x: place.x, y: row.middle + place.y };
}

/** The width of a cell, the distances between cells and lines of them, and by how much every other line is shifted. */
function comb(size, column) {
  const gap = size > 20 ? 3 : size > 11 ? 2 : 1;
  const step = size * 0.866 + gap;
  const isShifted = step * 1.5 + 10 <= column;
  return { width: size * 0.866, step, line: isShifted ? size * 0.75 + gap : size + gap, shift: isShifted ? step / 2 : 0 };
}

function group(cells) {
  const groups = new Map();
  for (const cell of cells) {
    const group = groups.get(cell.task.node);
    if (group) group.push(cell);
    else groups.set(cell.task.node, [cell]);
  }
  return groups;
}

const perLine = (size, width) => {
  const { step, shift } = comb(size, width);
  return Math.max(1, Math.floor((width - (width < 30 ? 0 : 10) - shift) / step));
};

function rowsOf(model, groups, size, width, space) {
  const { line } = comb(size, width);
  const least = space.isNarrow ? 0 : size < 14 ? 19 : 30;
  const above = space.isNarrow ? 24 : 0;
  let y = 0;
  let stack = null;
  const rows = model.services.map((service, at) => {
    if (stack !== null && service.stack !== stack) y += size < 14 ? 4 : 10;
    stack = service.stack;
    const most = Math.max(0, ...[...groups[at].values()].map((cells) => cells.length));
    const lines = Math.ceil(most / perLine(size, width));
    const comb = lines > 0 ? size + (lines - 1) * line : 0;
    const height = above + Math.round(Math.max(least, comb + (size < 14 ? 5 : 12)));
    const row = { id: service.id, y, height, middle: y + (above + height) / 2 };
    y += height;
    return row;
  });
  return { rows, height: y };
}

function places(columns, group, size, width, step) {
  const { line, shift, width: cell } = comb(size, width);
  const most = perLine(size, width);
  const inset = width < 30 ? (width - cell) / 2 : 6;
  const places = new Map();
  for (const column of columns) {
    const cells = group.get(column.id) || [];
    const lines = Math.ceil(cells.length / most);
    const top = -(size + (lines - 1) * line) / 2;
    cells.forEach((one, index) => {
      const number = Math.floor(index / most);
      const x = column.x + inset + (index % most) * step + (number % 2) * shift;
      places.set(one.key, { x: round(x), y: round(top + number * line) });
    });
  }
  return places;
}

const round = (number) => Math.round(number * 2) / 2;
