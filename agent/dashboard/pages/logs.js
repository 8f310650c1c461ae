//! The log of a service as it grows: lines of all its tasks in the order of their times. It follows its end until somebody scrolls up.

import { html, useEffect, useRef, useState } from "./vendor/preact-htm.js";
import { live, open } from "./stream.js";
import { serviceLink } from "./parts.js";
import { reader } from "./core/log.js";

/** Older lines are forgotten, so that a page may stay open for weeks. */
const MOST = 3000;
/** Of each task. */
const FIRST = 200;
/** Pixels from the end that still count as the end. */
const NEAR = 30;

/** `task`: only lines of this one, by its name; empty: all. */
export function Logs({ service, task }) {
  const section = useRef(null);
  const box = useRef(null);
  const [words, setWords] = useState("");
  const [error, setError] = useState("");
  const [counts, count] = useState({ all: 0, found: 0 });
  const [isBehind, setBehind] = useState(false);
  const wanted = useRef({ words: "", task });
  const follows = useRef(true);
  const toEnd = () => {
    follows.current = true;
    box.current.scrollTop = box.current.scrollHeight;
  };
  const grown = () => {
    count(mark(box.current, wanted.current.words));
    if (follows.current) toEnd();
    else setBehind(true);
  };
  const scrolled = ({ currentTarget: { scrollHeight, scrollTop, clientHeight } }) => {
    follows.current = scrollHeight - scrollTop - clientHeight < NEAR;
    if (follows.current) setBehind(false);
  };
  useEffect(() => {
    const stop = new AbortController();
    follow(service.id, box.current, wanted, stop.signal, grown).catch((error) => {
      if (!stop.signal.aborted) setError(error.message);
    });
    return () => stop.abort();
  }, [service.id]);
  useEffect(() => {
    const isOther = wanted.current.task !== task;
    wanted.current = { words: words.toLowerCase(), task };
    for (const row of box.current.children) row.hidden = !matches(row, wanted.current);
    count(mark(box.current, wanted.current.words));
    toEnd();
    if (isOther && task) section.current.scrollIntoView({ block: "nearest" });
  }, [words, task]);
  const isFiltered = Boolean(words || task);
  const longest = Math.max(8, ...service.cells.map((cell) => cell.name.length));
  return html`<section class="logs" aria-labelledby="logs" ref=${section}>
    <header><h2 id="logs">Log${task && html` of ${task}`}</h2>
      ${task && html`<a href=${serviceLink(service.name)}>of all tasks</a>`}
      ${isFiltered && html`<span class="quiet" role="status">${counts.found} of ${counts.all} lines</span>`}
      <input type="search" placeholder="Find in the log" aria-label="Find in the log" value=${words} onInput=${(event) => setWords(event.target.value)} />
    </header>
    ${error && html`<p class="bad" role="alert">${error}</p>`}
    <div class="lines" ref=${box} style=${{ "--name": `${longest}ch` }} onScroll=${scrolled} tabindex="0" role="log" aria-live="off" aria-label=${`Log of ${service.name}`}></div>
    ${isBehind && html`<button class="newest" onClick=${toEnd}>New lines ↓</button>`}
    ${counts.all === 0 && !error && html`<p class="quiet">No line yet.</p>`}
  </section>`;
}

async function follow(id, box, wanted, signal, grown) {
  const query = `stdout=1&stderr=1&timestamps=1&details=1&follow=1&tail=${FIRST}`;
  const answer = await open(`/services/${id}/logs?${query}`, undefined, signal);
  const read = reader(!answer.headers.get("Content-Type")?.includes("raw-stream"));
  const stream = answer.body.getReader();
  let rows = [];
  for (;;) {
    const { value, done } = await stream.read();
    if (done) return;
    const lines = read(value).map(draw);
    if (lines.length > 0 && rows.length === 0) {
      requestAnimationFrame(() => signal.aborted || add(box, rows.splice(0), wanted.current, grown));
    }
    // No frame comes while the page is in the background.
    rows = [...rows, ...lines].slice(-MOST);
  }
}

/** All lines of a frame at once. */
function add(box, rows, wanted, grown) {
  for (const row of rows) row.hidden = !matches(row, wanted);
  box.append(...rows);
  while (box.childElementCount > MOST) box.firstElementChild.remove();
  grown();
}

/** Only text is ever made of what a program wrote. */
function draw(line) {
  const row = document.createElement("p");
  const name = live.model.names.get(line.task) || live.state.tasks[line.task]?.name || line.task.slice(0, 8);
  row.dataset.task = name;
  if (line.stream === 2) row.className = "err";
  const time = line.time && new Date(line.time);
  for (const [kind, text] of [
    ["time", time ? clock(time) : ""],
    ["task", name],
    ["text", line.time ? line.text : named(line.text)],
  ]) {
    const part = document.createElement("span");
    part.className = kind;
    part.textContent = text;
    row.append(part);
  }
  if (time) row.title = time.toLocaleString();
  return row;
}

/** What managers add names nodes by their ids. */
const named = (text) => live.model.nodes.reduce((text, node) => text.replaceAll(node.id, node.name), text);

const clock = (time) => time.toLocaleTimeString("en-GB");

function matches(row, wanted) {
  if (wanted.task && row.dataset.task !== wanted.task) return false;
  return !wanted.words || row.textContent.toLowerCase().includes(wanted.words);
}

/** Marks the words in the lines that are shown, without a change of the lines; answers how many lines there are. */
function mark(box, words) {
  const shown = [...box.children].filter((row) => !row.hidden);
  const ranges = words && globalThis.Highlight ? shown.flatMap((row) => rangesOf(row.lastElementChild.firstChild, words)) : [];
  globalThis.CSS.highlights?.set("found", new Highlight(...ranges));
  return { all: box.childElementCount, found: shown.length };
}

function rangesOf(node, words) {
  const text = (node?.data || "").toLowerCase();
  const ranges = [];
  for (let at = text.indexOf(words); at >= 0; at = text.indexOf(words, at + words.length)) {
    const range = new StaticRange({ startContainer: node, startOffset: at, endContainer: node, endOffset: at + words.length });
    ranges.push(range);
  }
  return ranges;
}
