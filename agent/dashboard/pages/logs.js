//! Streams the log of a service's tasks in time order. Follows the end until the user scrolls up.

import { html, useEffect, useMemo, useRef, useState } from "./vendor/preact-htm.js";
import { live } from "./stream.js";
import { useFollow } from "./follow.js";
import { serviceLink } from "./parts.js";
import { readerOf } from "./core/log.js";

/** Older lines are dropped, so that a page may stay open for weeks. */
const MAX_LINES = 3000;
/** The number of initial lines for each task. */
const TAIL_LINES = 200;
/** Pixels from the end that still count as the end. */
const SCROLL_END_MARGIN = 30;
/** A resumed log begins this long before its newest line, because the lines of other nodes may have been late. */
const RESUME_OVERLAP_S = 60;
/** A followed log does not mark the end of its old lines, so it counts as empty after this time. */
const LOAD_TIME_MS = 3000;
const MAX_NAME_LENGTH = 24;
/** The stream of the error with which a manager ends a log. */
const ERROR_STREAM = 3;

/** All tasks of a log have the service's name, so a long name is cut down to its slot or node. */
const shortName = (name) => (name.length > MAX_NAME_LENGTH ? name.replace(/^[^.]*\./, "").replace(/^\d+$/, "#$&") : name);

/** `task` filters the lines by task name, unless it is empty. */
export function Logs({ service, task }) {
  const section = useRef(null);
  const box = useRef(null);
  const [term, setTerm] = useState("");
  const [counts, count] = useState({ all: 0, found: 0 });
  const [isBehind, setBehind] = useState(false);
  const [isLoading, setLoading] = useState(true);
  const lineFilter = useRef({ term: "", task });
  const follows = useRef(true);
  const toEnd = () => {
    follows.current = true;
    box.current.scrollTop = box.current.scrollHeight;
  };
  const onAppend = () => {
    count(mark(box.current, lineFilter.current.term));
    if (follows.current) toEnd();
    else setBehind(true);
  };
  const scrolled = ({ currentTarget: { scrollHeight, scrollTop, clientHeight } }) => {
    follows.current = scrollHeight - scrollTop - clientHeight < SCROLL_END_MARGIN;
    if (follows.current) setBehind(false);
  };
  const error = useFollow(useMemo(() => follower(service.id, box, lineFilter, onAppend), [service.id]));
  useEffect(() => {
    const timer = setTimeout(() => setLoading(false), LOAD_TIME_MS);
    return () => clearTimeout(timer);
  }, [service.id]);
  useEffect(() => {
    const isOther = lineFilter.current.task !== task;
    lineFilter.current = { term: term.toLowerCase(), task };
    for (const row of box.current.children) row.hidden = !matches(row, lineFilter.current);
    count(mark(box.current, lineFilter.current.term));
    toEnd();
    if (isOther && task) section.current.scrollIntoView({ block: "nearest" });
  }, [term, task]);
  const isFiltered = Boolean(term || task);
  const maxNameLength = Math.max(8, ...service.cells.map((cell) => shortName(cell.name).length));
  return html`<section class="logs" aria-labelledby="logs" ref=${section}>
    <header><h2 id="logs">Log${task && html` of ${task}`}</h2>
      ${task && html`<a href=${serviceLink(service.name)}>of all tasks</a>`}
      ${isFiltered && html`<span class="quiet" role="status">${counts.found} of ${counts.all} lines</span>`}
      <input type="search" placeholder="Find in the log" aria-label="Find in the log" value=${term} onInput=${(event) => setTerm(event.target.value)} />
    </header>
    ${error && html`<p class="bad" role="alert">The log is interrupted: ${error}. Trying again …</p>`}
    <div class="lines" ref=${box} style=${{ "--name": `${maxNameLength}ch` }} onScroll=${scrolled} tabindex="0" role="log" aria-live="off" aria-label=${`Log of ${service.name}`}></div>
    ${isBehind && html`<button class="newest" onClick=${toEnd}>New lines ↓</button>`}
    ${counts.all === 0 && !error && html`<p class="quiet">${isLoading ? "Loading …" : "No line yet."}</p>`}
  </section>`;
}

/** `box` is a reference to the element. A resumed log has as many lines of each task as the element holds, so it leaves no gap. */
function follower(id, box, lineFilter, onAppend) {
  /** The time of each task's last line. */
  const lastTimes = new Map();
  let rows = [];
  let newest = "";
  const drawInOrder = (line) => {
    if (line.time) lastTimes.set(line.task, line.time);
    if (line.time > newest) newest = line.time;
    const row = draw(line);
    // A manager's notice has no time, so it follows the lines that arrived before it.
    row.dataset.time = line.time || newest;
    return row;
  };
  const path = () => {
    const range = newest ? `since=${Math.floor(Date.parse(newest) / 1000) - RESUME_OVERLAP_S}&tail=${MAX_LINES}` : `tail=${TAIL_LINES}`;
    return `/services/${id}/logs?stdout=1&stderr=1&timestamps=1&details=1&follow=1&${range}`;
  };
  const read = async (response) => {
    const shown = new Map(lastTimes);
    const isNew = (line) => !line.time || line.time > (shown.get(line.task) || "");
    const parse = readerOf(response);
    const stream = response.body.getReader();
    for (;;) {
      const { value, done } = await stream.read();
      if (done) return;
      const received = parse(value);
      const lines = received.filter((line) => line.stream !== ERROR_STREAM && isNew(line)).map(drawInOrder);
      if (lines.length > 0 && rows.length === 0) {
        requestAnimationFrame(() => box.current && add(box.current, rows.splice(0), lineFilter.current, onAppend));
      }
      // Animation frames do not fire while the page is in the background.
      rows = [...rows, ...lines].sort(byTime).slice(-MAX_LINES);
      const failure = received.find((line) => line.stream === ERROR_STREAM);
      if (failure) throw new Error(failure.text.trim());
    }
  };
  return { path, read };
}

/** Docker's times are in UTC and have a fixed width, so they sort as text. */
const byTime = ({ dataset: a }, { dataset: b }) => (a.time < b.time ? -1 : Number(a.time > b.time));

/** Merges the sorted lines of an animation frame into the log. Each task's lines arrive separately. */
function add(box, rows, lineFilter, onAppend) {
  let previous = box.lastElementChild;
  for (const row of rows.reverse()) {
    row.hidden = !matches(row, lineFilter);
    while (previous && byTime(previous, row) > 0) previous = previous.previousElementSibling;
    if (previous) previous.after(row);
    else box.prepend(row);
  }
  while (box.childElementCount > MAX_LINES) box.firstElementChild.remove();
  onAppend();
}

/** Inserts program output only as text, never as HTML. */
function draw(line) {
  const row = document.createElement("p");
  const name = live.model.names.get(line.task) || live.state.tasks[line.task]?.name || line.task.slice(0, 8);
  row.dataset.task = name;
  if (line.stream === 2) row.className = "err";
  const time = line.time && new Date(line.time);
  for (const [kind, text] of [
    ["time", time ? clock(time) : ""],
    ["task", shortName(name)],
    ["text", line.time ? line.text : withNodeNames(line.text)],
  ]) {
    const part = document.createElement("span");
    part.className = kind;
    part.textContent = text;
    row.append(part);
  }
  if (time) row.title = time.toLocaleString();
  return row;
}

/** Replaces node ids with names in lines that managers add. */
const withNodeNames = (text) => live.model.nodes.reduce((text, node) => text.replaceAll(node.id, node.name), text);

const clock = (time) => time.toLocaleTimeString("en-GB");

function matches(row, lineFilter) {
  if (lineFilter.task && row.dataset.task !== lineFilter.task) return false;
  return !lineFilter.term || row.textContent.toLowerCase().includes(lineFilter.term);
}

/** Highlights the term in visible lines without changing the DOM. Returns the line counts. */
function mark(box, term) {
  const shown = [...box.children].filter((row) => !row.hidden);
  const ranges = term && globalThis.Highlight ? shown.flatMap((row) => rangesOf(row.lastElementChild.firstChild, term)) : [];
  globalThis.CSS.highlights?.set("found", new Highlight(...ranges));
  return { all: box.childElementCount, found: shown.length };
}

function rangesOf(node, term) {
  const text = (node?.data || "").toLowerCase();
  const ranges = [];
  for (let at = text.indexOf(term); at >= 0; at = text.indexOf(term, at + term.length)) {
    const range = new StaticRange({ startContainer: node, startOffset: at, endContainer: node, endOffset: at + term.length });
    ranges.push(range);
  }
  return ranges;
}
