//! Draws and animates the cells on a canvas, because a thousand elements with CSS transitions would be slow.
//! Redraws only the regions that change.

import { hexagon, loadGradient, readColours, rounded } from "./ink.js";

const MOVE_MS = 900;
const FADE_MS = 450;
/** Smaller cells have one colour, and do not show how busy their task is. */
export const MIN_LOAD_CELL_SIZE = 14;
/** If more cells move than this, everything is drawn. */
const MAX_PATCHES = 24;
const ANIMATED_FIELDS = ["x", "y", "size", "level"];
const ALPHA = { lost: 0.3, leaves: 0.35 };
/** The opacity of tasks that an update has not replaced yet. */
const OUTDATED_ALPHA = 0.45;

const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");
const ease = (part) => 1 - (1 - Math.min(1, part)) ** 3;
const lerp = (from, to, part) => from + (to - from) * part;

export class Comb {
  constructor(canvas) {
    this.canvas = canvas;
    this.context = canvas.getContext("2d");
    this.cells = new Map();
    /** The cells that are moving or fading. */
    this.moving = new Set();
    this.needsFullRedraw = true;
    this.frame = 0;
    this.theme = matchMedia("(prefers-color-scheme: dark)");
    this.recolour = () => {
      this.colours = null;
      this.run(true);
    };
    this.theme.addEventListener("change", this.recolour);
  }

  end() {
    cancelAnimationFrame(this.frame);
    this.theme.removeEventListener("change", this.recolour);
  }

  /**
   * `targets` maps keys to `x`, `y`, `size`, `appearance`, `health`, `level` (0 to 1), `mark`, `hasFailure`
   * and `isOld`. Without `shouldAnimate`, cells jump to their positions.
   */
  show(targets, width, height, shouldAnimate) {
    this.shouldAnimate = shouldAnimate && !reducedMotion.matches;
    const isNew = this.fit(width, height);
    const isFirst = this.cells.size === 0;
    for (const [key, target] of targets) {
      const cell = this.cells.get(key);
      const alpha = target.isOld ? OUTDATED_ALPHA : ALPHA[target.appearance] || 1;
      if (!cell) {
        const added = { ...target, key, alpha: isFirst ? alpha : 0 };
        this.cells.set(key, added);
        this.animate(added, target, alpha);
      } else if (!same(cell.to, target) || cell.fades[1] !== alpha) {
        this.animate(cell, target, alpha);
      }
    }
    for (const [key, cell] of this.cells) {
      if (!targets.has(key) && cell.fades[1] !== 0) this.animate(cell, { ...cell.to, x: cell.x, y: cell.y }, 0);
    }
    if (isNew || this.moving.size > 0) this.run(isNew);
  }

  /** Starts an animation from the cell's current state. */
  animate(cell, to, alpha) {
    const { x, y, size, level } = cell;
    const moves = ANIMATED_FIELDS.some((field) => cell[field] !== to[field]);
    const time = !this.shouldAnimate ? 0 : moves ? MOVE_MS : cell.alpha === alpha ? 0 : FADE_MS;
    Object.assign(cell, { from: { x, y, size, level }, to, fades: [cell.alpha, alpha], start: performance.now(), time });
    this.moving.add(cell);
  }

  /** Resizes the canvas. Returns whether that cleared it. */
  fit(width, height) {
    const scale = devicePixelRatio || 1;
    const [wide, high] = [Math.round(width * scale), Math.round(height * scale)];
    if (this.canvas.width === wide && this.canvas.height === high) return false;
    this.canvas.width = wide;
    this.canvas.height = high;
    this.canvas.style.width = `${width}px`;
    this.canvas.style.height = `${height}px`;
    this.scale = scale;
    return true;
  }

  run(needsFullRedraw) {
    this.needsFullRedraw ||= needsFullRedraw;
    this.frame ||= requestAnimationFrame(() => {
      this.frame = 0;
      this.draw(performance.now());
      if (this.moving.size > 0) this.run(false);
    });
  }

  draw(now) {
    const patches = [];
    for (const cell of this.moving) {
      patches.push(this.patch(cell));
      this.move(cell, now);
      patches.push(this.patch(cell));
    }
    this.colours ||= readColours();
    const { context, scale } = this;
    const needsFullRedraw = this.needsFullRedraw || patches.length > 2 * MAX_PATCHES;
    this.needsFullRedraw = false;
    context.save();
    context.setTransform(scale, 0, 0, scale, 0, 0);
    context.beginPath();
    for (const [x, y, right, bottom] of needsFullRedraw ? [] : patches) context.rect(x, y, right - x, bottom - y);
    if (!needsFullRedraw) context.clip();
    context.clearRect(0, 0, this.canvas.width, this.canvas.height);
    const cells = [...this.cells.values()];
    this.paintAll(needsFullRedraw ? cells : cells.filter((cell) => patches.some((patch) => touches(cell, patch))));
    context.restore();
  }

  move(cell, now) {
    const age = now - cell.start;
    const isOver = age >= cell.time;
    for (const field of ANIMATED_FIELDS) cell[field] = isOver ? cell.to[field] : lerp(cell.from[field], cell.to[field], ease(age / MOVE_MS));
    cell.alpha = isOver ? cell.fades[1] : lerp(...cell.fades, ease(age / FADE_MS));
    if (isOver) this.moving.delete(cell);
    if (isOver && cell.alpha === 0) this.cells.delete(cell.key);
  }

  /** A cell's bounding box, rounded to device pixels. */
  patch({ x, y, size }) {
    const { scale } = this;
    const out = (from, to) => [Math.floor(from * scale) / scale, Math.ceil(to * scale) / scale];
    const [left, right] = out(x - 2, x + size * 0.866 + 2);
    const [top, bottom] = out(y - 2, y + size + 2);
    return [left, top, right, bottom];
  }

  paintAll(cells) {
    const small = new Map();
    const above = [];
    for (const cell of cells) {
      if (cell.size < MIN_LOAD_CELL_SIZE && cell.alpha === 1) collect(small, this.colourOf(cell), cell);
      else if (this.moving.has(cell)) above.push(cell);
      else this.paint(cell);
    }
    this.context.globalAlpha = 1;
    for (const [colour, all] of small) this.fill(colour, all);
    // Moving cells are drawn on top.
    for (const cell of above) this.paint(cell);
  }

  /** Paints all cells of one colour in one path. */
  fill(colour, cells) {
    this.context.fillStyle = colour;
    this.context.beginPath();
    for (const cell of cells) hexagon(this.context, cell);
    this.context.fill();
  }

  /** Returns the rim, full and pale colours. */
  coloursOf({ to: { appearance, health } }) {
    // The tasks of a crash loop spend most of their time waiting to restart.
    if (appearance === "starts" && health === "error") return this.colours.failed;
    if (appearance === "starts" || appearance === "failed") return this.colours[appearance];
    return this.colours[appearance === "done" ? `done ${health}` : health];
  }

  /** The colour of a small cell. */
  colourOf(cell) {
    const [rim, full] = this.coloursOf(cell);
    return cell.to.appearance === "done" ? full : rim;
  }

  paint(cell) {
    const { context, colours } = this;
    const { x, y, size } = cell;
    const { appearance, mark, hasFailure } = cell.to;
    const [rim, full, pale] = this.coloursOf(cell);
    context.globalAlpha = cell.alpha;
    if (size < MIN_LOAD_CELL_SIZE) return this.fill(this.colourOf(cell), [cell]);
    context.fillStyle = rim;
    rounded(context, x, y, size);
    const edge = size < 26 ? 1.2 : 1.6;
    context.fillStyle = loadGradient(context, cell, full, pale);
    rounded(context, x + edge * 0.9, y + edge, size - 2 * edge);
    if (mark) {
      context.fillStyle = appearance === "failed" ? rim : colours.ink;
      const part = appearance === "failed" ? 0.5 : 0.33;
      context.font = `600 ${Math.max(11, Math.round(size * part))}px Inter, system-ui, sans-serif`;
      context.textAlign = "center";
      context.textBaseline = "middle";
      context.fillText(mark, x + size * 0.433, y + size * 0.515);
    }
    if (hasFailure) {
      context.fillStyle = colours.failed[0];
      context.beginPath();
      context.arc(x + size * 0.8, y + size * 0.16, Math.max(1.5, size * 0.1), 0, 7);
      context.fill();
    }
  }
}

const COMPARED_FIELDS = ["x", "y", "size", "appearance", "level", "health", "mark", "hasFailure"];
const same = (a, b) => COMPARED_FIELDS.every((field) => a[field] === b[field]);

const touches = ({ x, y, size }, [left, top, right, bottom]) =>
  x < right && x + size * 0.866 > left && y < bottom && y + size > top;

function collect(colours, colour, cell) {
  const cells = colours.get(colour);
  if (cells) cells.push(cell);
  else colours.set(colour, [cell]);
}
