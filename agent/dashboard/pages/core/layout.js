//! Lays out the picture of the swarm: a column for each node, a row for each service, and the tasks' cells
//! packed like a honeycomb at the intersections. Pure functions.

/** Cell heights in pixels. The layout uses the largest that fits the screen. */
const SIZES = [54, 46, 38, 32, 27, 22, 18, 15, 12, 10, 8];
const MAX_COLUMN_WIDTH = 340;
/** The width of a cell with its caption. */
const CAPTIONED_CELL_WIDTH = 190;
/** The rows of smaller cells have no space for the two lines of a caption. */
const MIN_CAPTIONED_SIZE = 27;
/** Narrower columns show bars without labels. */
export const MIN_LABELED_WIDTH = 118;
/** Narrower columns show the node's name vertically. */
export const MIN_HORIZONTAL_WIDTH = 46;
/** Narrower columns show no name, unless the node needs attention. */
export const MIN_NAMED_WIDTH = 11;
const MIN_NAMES_WIDTH = 206;
/** The share of the picture that the names may take. Longer names wrap. */
const MAX_NAMES_SHARE = 0.36;
const NAME_LINE_HEIGHT = 18;
/** The space that a name leaves for its indent, its count and the gaps, and for the mark of a paused update. */
const COUNT_WIDTH = 120;
const PAUSED_WIDTH = 56;
/** The space that a heading leaves for its arrow, and for the summary of a collapsed stack. */
const ARROW_WIDTH = 40;
const SUMMARY_WIDTH = 170;

export const headingId = (stack) => `stack ${stack}`;

/**
 * `space` has the available `width` and `height`, `hasTraffic` if arcs need a margin, `isNarrow` on a phone,
 * where names go above their row, and the function `textWidth`. Unchanged parts of the `old` layout are reused.
 * Returns `columns`, `rows` and the stacks' `headings` in pixels. A row's `positions` are relative to its
 * `middle`, so they stay the same when the row grows.
 */
export function layout(model, space, old) {
  const margin = space.isNarrow || !space.hasTraffic ? 0 : Math.min(110, space.width * 0.1);
  const longest = Math.max(0, ...model.stacks.flatMap((stack) => [...stack.labels.values()].map(space.textWidth)));
  const names = space.isNarrow ? space.width : Math.max(MIN_NAMES_WIDTH, Math.min(longest + COUNT_WIDTH, Math.floor(space.width * MAX_NAMES_SHARE)));
  const left = margin + (space.isNarrow ? 0 : names);
  const textSpace = { ...space, names, headings: space.width - margin };
  const hasUnassigned = model.cells.some((cell) => !cell.task.node);
  const ids = [...(hasUnassigned ? [""] : []), ...model.nodes.map((node) => node.id)];
  const groups = model.services.map((service) => group(service.cells));
  const free = (space.width - left) / Math.max(1, ids.length);
  const captionedWidth = CAPTIONED_CELL_WIDTH * Math.max(1, ...groups.flatMap((group) => [...group.values()].map((cells) => cells.length))) + 12;
  const hasCaptions = !space.isNarrow && captionedWidth <= free && model.services.length <= 12;
  const width = Math.min(hasCaptions ? Math.max(captionedWidth, MAX_COLUMN_WIDTH) : MAX_COLUMN_WIDTH, free);
  const columns = ids.map((id, at) => ({ id, x: left + at * width, width }));
  const allowed = SIZES.filter((size) => (!space.isNarrow || size < 34) && (!hasCaptions || size >= MIN_CAPTIONED_SIZE));
  const sizes = allowed.filter((size) => comb(size, width).width + (width < 30 ? 0 : 6) <= width);
  const heightOf = (size) => rowsOf(model, groups, size, width, textSpace).height;
  // If even the smallest cells do not fit, the names take most of the height, and larger cells add little.
  const minHeight = heightOf(sizes.at(-1) || SIZES.at(-1));
  const maxHeight = minHeight > space.height ? 1.15 * minHeight : space.height;
  const size = sizes.find((size) => heightOf(size) <= maxHeight) || SIZES.at(-1);
  const { rows, headings, height } = rowsOf(model, groups, size, width, textSpace);
  const step = hasCaptions ? CAPTIONED_CELL_WIDTH : comb(size, width).step;
  rows.forEach((row, at) => {
    row.positions = positions(columns, groups[at], size, width, step);
  });
  return reuseUnchanged({ size, margin, left, height, hasCaptions, columns, rows, headings }, old);
}

function reuseUnchanged(plan, old) {
  if (!old) return plan;
  const byId = new Map(old.rows.map((row) => [row.id, row]));
  plan.rows = plan.rows.map((row) => {
    const before = byId.get(row.id);
    if (!before || !areSamePositions(row.positions, before.positions)) return row;
    row.positions = before.positions;
    return isSame(row, before) ? before : row;
  });
  const areSame = (now, before) => now.length === before.length && now.every((one, at) => isSame(one, before[at]));
  plan.columns = areSame(plan.columns, old.columns) ? old.columns : plan.columns;
  plan.rows = areSame(plan.rows, old.rows) ? old.rows : plan.rows;
  plan.headings = areSame(plan.headings, old.headings) ? old.headings : plan.headings;
  return isSame(plan, old) ? old : plan;
}

const isSame = (one, other) => Object.keys(one).every((field) => one[field] === other[field]);

function areSamePositions(now, old) {
  if (now.size !== old.size) return false;
  for (const [key, position] of now) {
    const before = old.get(key);
    if (!before || before.x !== position.x || before.y !== position.y) return false;
  }
  return true;
}

/** A cell's absolute position in the picture. */
export function positionOf(plan, cell) {
  const row = plan.rows.find((row) => row.id === cell.task.service);
  const position = row?.positions.get(cell.key);
  return position && { x: position.x, y: row.middle + position.y };
}

/** The cell width, the spacing of cells and lines, and the offset of every second line. */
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

/** `space` also has the widths for `names` and `headings`. No name is cut off, so a row is as high as its wrapped name. */
function rowsOf(model, groups, size, width, space) {
  const { line } = comb(size, width);
  const minHeight = space.isNarrow ? 0 : size < 14 ? 19 : 30;
  const textHeight = (text, width) => NAME_LINE_HEIGHT * Math.ceil(space.textWidth(text) / Math.max(width, COUNT_WIDTH / 4));
  const [rows, headings] = [[], []];
  let y = 0;
  for (const stack of model.stacks) {
    if (stack.name) {
      const height = textHeight(stack.name, space.headings - ARROW_WIDTH - (stack.isCollapsed ? SUMMARY_WIDTH : 0)) + 14;
      headings.push({ id: headingId(stack.name), y, height });
      y += height;
    }
    for (const service of stack.isCollapsed ? [] : stack.services) {
      const isPaused = service.update?.state.endsWith("paused");
      const name = textHeight(stack.labels.get(service.id), space.names - COUNT_WIDTH - (isPaused ? PAUSED_WIDTH : 0));
      const above = space.isNarrow ? name + 6 : 0;
      const maxCells = Math.max(0, ...[...groups[rows.length].values()].map((cells) => cells.length));
      const lines = Math.ceil(maxCells / perLine(size, width));
      const comb = lines > 0 ? size + (lines - 1) * line : 0;
      const height = above + Math.round(Math.max(minHeight, space.isNarrow ? 0 : name + 1, comb + (size < 14 ? 5 : 12)));
      rows.push({ id: service.id, y, height, middle: y + (above + height) / 2 });
      y += height;
    }
  }
  return { rows, headings, height: y };
}

function positions(columns, group, size, width, step) {
  const { line, shift, width: cell } = comb(size, width);
  const maxCells = perLine(size, width);
  const inset = width < 30 ? (width - cell) / 2 : 6;
  const positions = new Map();
  for (const column of columns) {
    const cells = group.get(column.id) || [];
    const lines = Math.ceil(cells.length / maxCells);
    const top = -(size + (lines - 1) * line) / 2;
    cells.forEach((one, index) => {
      const number = Math.floor(index / maxCells);
      const x = column.x + inset + (index % maxCells) * step + (number % 2) * shift;
      positions.set(one.key, { x: round(x), y: round(top + number * line) });
    });
  }
  return positions;
}

const round = (number) => Math.round(number * 2) / 2;
