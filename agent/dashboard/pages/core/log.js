//! Parses Docker's log stream. Each frame has an 8-byte header and one line, which starts with its time and
//! task. Pure functions.

const HEADER_SIZE = 8;
/** The escape sequences of ECMA-48. Docker splits long lines, so a sequence may lack its end. */
const ESCAPES = new RegExp(
  [
    // Strings, such as titles and the targets of links.
    String.raw`(?:\x1b[\]PX^_]|[\x90\x98\x9d-\x9f])[^\x07\x1b\x9c]*`,
    // Control sequences, such as colours and cursor movement.
    String.raw`(?:\x1b\[|\x9b)[0-?]*[ -/]*[@-~]?`,
    // Other escapes, and the control characters except tab and line feed. They include the ends of strings.
    String.raw`\x1b[ -/]*[0-~]|[\x00-\x08\x0b-\x1f\x7f-\x9f]`,
  ].join("|"),
  "g",
);

/** Returns a function that takes the response's chunks and returns complete lines. Tasks with a TTY are not framed. */
export function readerOf(response) {
  const isFramed = !response.headers.get("Content-Type")?.includes("raw-stream");
  let rest = new Uint8Array(0);
  const decoder = new TextDecoder();
  return (chunk) => {
    const bytes = new Uint8Array(rest.length + chunk.length);
    bytes.set(rest);
    bytes.set(chunk, rest.length);
    const [lines, end] = isFramed ? frames(bytes, decoder) : texts(bytes, decoder);
    rest = bytes.slice(end);
    return lines.map(line);
  };
}

function frames(bytes, decoder) {
  const view = new DataView(bytes.buffer);
  const lines = [];
  let at = 0;
  while (at + HEADER_SIZE <= bytes.length) {
    const end = at + HEADER_SIZE + view.getUint32(at + 4);
    if (end > bytes.length) break;
    lines.push([bytes[at], decoder.decode(bytes.subarray(at + HEADER_SIZE, end))]);
    at = end;
  }
  return [lines, at];
}

function texts(bytes, decoder) {
  const lines = [];
  let at = 0;
  for (let end = bytes.indexOf(10); end >= 0; end = bytes.indexOf(10, at)) {
    lines.push([1, decoder.decode(bytes.subarray(at, end))]);
    at = end + 1;
  }
  return [lines, at];
}

/** "2026-12-01T12:00:00.000000000Z com.docker.swarm.node.id=N,com.docker.swarm.task.id=T,... text". What managers add has no time. */
function line([stream, text]) {
  const [, time, details, rest] = /^(?:(\S+Z) )?(\S*com\.docker\.swarm\.task\.id=\S*) ?([^]*)$/.exec(text) || [null, "", "", text];
  const task = /com\.docker\.swarm\.task\.id=([^,\s]+)/.exec(details)?.[1] || "";
  return { stream, time: time || "", task, text: rest.replace(ESCAPES, "").replace(/\n$/, "") };
}
