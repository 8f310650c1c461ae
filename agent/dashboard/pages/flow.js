//! Animates dots along the arcs, in the direction of most traffic. The canvas is narrow to keep it cheap.

const SPEED = 0.026;
const POINTS = 24;
/** The expected wait for the next animation frame. */
const FRAME_WAIT_MS = 8;
/** 25 frames per second are enough for dots, and each frame repaints the page. */
const FRAME_INTERVAL_MS = 40;

const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

export class Flow {
  constructor(canvas) {
    this.canvas = canvas;
    this.context = canvas.getContext("2d");
    this.tracks = [];
    /** Curves that were measured, by their path. */
    this.lines = new Map();
    this.timer = 0;
    this.theme = matchMedia("(prefers-color-scheme: dark)");
  }

  end() {
    clearTimeout(this.timer);
    this.tracks = [];
  }

  /**
   * Each arc has four `points`, `path`, `width`, `isDropped` and `isFaint`. `top` is the extra height above
   * the picture.
   */
  show(arcs, width, height, top) {
    const lines = new Map(arcs.map(({ path, points }) => [path, this.lines.get(path) || measure(points)]));
    this.lines = lines;
    this.tracks = arcs.map((arc) => ({ ...arc, width: Number(arc.width), line: lines.get(arc.path) }));
    this.fit([width, height, top]);
    if (reducedMotion.matches || this.tracks.length === 0) this.draw(0);
    else this.run();
  }

  /** Reads styles and resizes the canvas only after a change, because both are expensive. */
  fit(size) {
    if (this.isDark !== this.theme.matches) {
      this.isDark = this.theme.matches;
      const style = getComputedStyle(this.canvas);
      this.colours = [style.color, style.outlineColor];
    }
    const sizeKey = [...size, devicePixelRatio].join();
    if (sizeKey === this.sizeKey) return;
    const [width, height, top] = size;
    const scale = devicePixelRatio || 1;
    this.canvas.width = Math.round(width * scale);
    this.canvas.height = Math.round((height + top) * scale);
    this.canvas.style.width = `${width}px`;
    this.canvas.style.height = `${height + top}px`;
    this.context.setTransform(scale, 0, 0, scale, 0, top * scale);
    Object.assign(this, { size, sizeKey });
  }

  run() {
    this.timer ||= setTimeout(() => {
      requestAnimationFrame((now) => {
        this.timer = 0;
        this.draw(now);
        if (this.tracks.length > 0) this.run();
      });
    }, FRAME_INTERVAL_MS - FRAME_WAIT_MS);
  }

  draw(now) {
    const { context } = this;
    const [width, height, top] = this.size;
    context.clearRect(0, -top, width, height + top);
    for (const track of this.tracks) {
      const radius = (track.isDropped ? 1.5 : 0.8) + track.width * 0.18;
      const gap = 46 - track.width * 5;
      context.fillStyle = this.colours[track.isDropped ? 1 : 0];
      context.globalAlpha = track.isFaint ? 0.15 : 0.7;
      context.beginPath();
      for (let at = reducedMotion.matches ? gap / 2 : (now * SPEED) % gap; at < track.line.length; at += gap) {
        const [x, y] = pointAt(track.line, at);
        context.moveTo(x + radius, y);
        context.arc(x, y, radius, 0, 7);
      }
      context.fill();
    }
  }
}

/** Points along a curve, with their distance from its beginning. */
function measure([a, b, c, d]) {
  const points = [];
  let length = 0;
  for (let step = 0; step <= POINTS; step += 1) {
    const [t, u] = [step / POINTS, 1 - step / POINTS];
    const at = (axis) => u ** 3 * a[axis] + 3 * u * u * t * b[axis] + 3 * u * t * t * c[axis] + t ** 3 * d[axis];
    const [x, y] = [at(0), at(1)];
    if (step > 0) length += Math.hypot(x - points.at(-1)[0], y - points.at(-1)[1]);
    points.push([x, y, length]);
  }
  return { points, length };
}

function pointAt({ points }, distance) {
  const next = Math.max(
    1,
    points.findIndex((point) => point[2] >= distance),
  );
  const [from, to] = [points[next - 1], points[next]];
  const part = (distance - from[2]) / (to[2] - from[2] || 1);
  return [from[0] + (to[0] - from[0]) * part, from[1] + (to[1] - from[1]) * part];
}
