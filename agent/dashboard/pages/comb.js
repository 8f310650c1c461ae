//! Draws the cells of the picture on a canvas, and moves them when their place changes: a thousand elements with transitions would not be
//! fluent. It draws only while something moves, and only where.

import { hexagon, levelled, readColours, rounded } from "./ink.js";

const MOVE = 900;
const FADE = 450;
/** Smaller cells have one colour, and do not show how busy their task is. */
export const LEVELLED = 14;
/** If more cells move than this, everything is drawn. */
const PATCHES = 24;
const MOVING = ["x", "y", "size", "level"];
const ALPHA = { lost: 0.3, leaves: 0.35 };
/** While an update goes on: what it has not reached yet. */
const OLD = 0.45;

const isStill = matchMedia("(prefers-reduced-motion: reduce)");
const ease = (part) => 1 - (1 - Math.min(1, part)) ** 3;
const between = (from, to, part) => from + (to - from) * part;

export class Comb {
  constructor(canvas) {
    this.canvas = canvas;
    this.context = canvas.getContext("2d");
    this.cells = new Map();
    /** Those of them that move or fade. */
    this.moving = new Set();
    this.isWhole = true;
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

  /** `wanted`: by key `x`, `y`, `size`, `look`, `colour`, `level` from 0 to 1, `mark`, `isHurt` and
   * `isOld`. `isSteady`: cells move to their places; else they are there at once. */
  show(wanted, width, height, isSteady) {
    this.isSteady = isSteady && !isStill.matches;
    const isNew = this.fit(width, height);
    const isFirst = this.cells.size === 0;
    for (const [key, target] of wanted) {
      const cell = this.cells.get(key);
      const alpha = target.isOld ? OLD : ALPHA[target.look] || 1;
      if (!cell) {
        const begun = { ...target, key, alpha: isFirst ? alpha : 0 };
        this.cells.set(key, begun);
        this.begin(begun, target, alpha);
      } else if (!same(cell.to, target) || cell.fades[1] !== alpha) {
        this.begin(cell, target, alpha);
      }
    }
    for (const [key, cell] of this.cells) {
      if (!wanted.has(key) && cell.fades[1] !== 0) this.begin(cell, { ...cell.to, x: cell.x, y: cell.y }, 0);
    }
    if (isNew || this.moving.size > 0) this.run(isNew);
  }

  /** From where it is now. */
  begin(cell, to, alpha) {
    const { x, y, size, level } = cell;
    const moves = MOVING.some((field) => cell[field] !== to[field]);
    const time = !this.isSteady ? 0 : moves ? MOVE : cell.alpha === alpha ? 0 : FADE;
    Object.assign(cell, { from: { x, y, size, level }, to, fades: [cell.alpha, alpha], start: performance.now(), time });
    this.moving.add(cell);
  }

  /** Answers whether the canvas is empty now. */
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

  run(isWhole) {
    this.isWhole ||= isWhole;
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
    const isWhole = this.isWhole || patches.length > 2 * PATCHES;
    this.isWhole = false;
    context.save();
    context.setTransform(scale, 0, 0, scale, 0, 0);
    context.beginPath();
    for (const [x, y, right, bottom] of isWhole ? [] : patches) context.rect(x, y, right - x, bottom - y);
    if (!isWhole) context.clip();
    context.clearRect(0, 0, this.canvas.width, this.canvas.height);
    const cells = [...this.cells.values()];
    this.paintAll(isWhole ? cells : cells.filter((cell) => patches.some((patch) => touches(cell, patch))));
    context.restore();
  }

  move(cell, now) {
    const age = now - cell.start;
    const isOver = age >= cell.time;
    for (const field of MOVING) cell[field] = isOver ? cell.to[field] : between(cell.from[field], cell.to[field], ease(age / MOVE));
    cell.alpha = isOver ? cell.fades[1] : between(...cell.fades, ease(age / FADE));
    if (isOver) this.moving.delete(cell);
    if (isOver && cell.alpha === 0) this.cells.delete(cell.key);
  }

  /** Around a cell, to whole pixels of the screen. */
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
      if (cell.size < LEVELLED && cell.alpha === 1) collect(small, this.colourOf(cell), cell);
      else if (this.moving.has(cell)) above.push(cell);
      else this.paint(cell);
    }
    this.context.globalAlpha = 1;
    for (const [colour, all] of small) this.fill(colour, all);
    // What travels does so above the rest.
    for (const cell of above) this.paint(cell);
  }

  /** All of one colour are painted at once. */
  fill(colour, cells) {
    this.context.fillStyle = colour;
    this.context.beginPath();
    for (const cell of cells) hexagon(this.context, cell);
    this.context.fill();
  }

  /** Rim, full and pale. */
  coloursOf({ to: { look, colour } }) {
    if (look === "starts" || look === "failed") return this.colours[look];
    return this.colours[look === "done" ? `done${colour}` : colour];
  }

  /** Of a small cell. */
  colourOf(cell) {
    const [rim, , pale] = this.coloursOf(cell);
    return cell.to.look === "done" ? pale : rim;
  }

  paint(cell) {
    const { context, colours } = this;
    const { x, y, size } = cell;
    const { look, mark, isHurt } = cell.to;
    const [rim, full, pale] = this.coloursOf(cell);
    context.globalAlpha = cell.alpha;
    if (size < LEVELLED) return this.fill(this.colourOf(cell), [cell]);
    context.fillStyle = rim;
    rounded(context, x, y, size);
    const edge = size < 26 ? 1.2 : 1.6;
    context.fillStyle = levelled(context, cell, full, pale);
    rounded(context, x + edge * 0.9, y + edge, size - 2 * edge);
    if (mark) {
      context.fillStyle = look === "failed" ? rim : colours.ink;
      const part = look === "failed" ? 0.5 : 0.33;
      context.font = `600 ${Math.max(11, Math.round(size * part))}px Inter, system-ui, sans-serif`;
      context.textAlign = "center";
      context.textBaseline = "middle";
      context.fillText(mark, x + size * 0.433, y + size * 0.515);
    }
    if (isHurt) {
      context.fillStyle = colours.failed[0];
      context.beginPath();
      context.arc(x + size * 0.8, y + size * 0.16, Math.max(1.5, size * 0.1), 0, 7);
      context.fill();
    }
  }
}

const SAID = ["x", "y", "size", "look", "level", "colour", "mark", "isHurt"];
const same = (a, b) => SAID.every((field) => a[field] === b[field]);

const touches = ({ x, y, size }, [left, top, right, bottom]) =>
  x < right && x + size * 0.866 > left && y < bottom && y + size > top;

function collect(colours, colour, cell) {
  const cells = colours.get(colour);
  if (cells) cells.push(cell);
  else colours.set(colour, [cell]);
}
