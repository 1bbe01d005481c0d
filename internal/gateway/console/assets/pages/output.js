// Follows the output of a job, or of services.

import { stream } from "../api.js";
import { h } from "../dom.js";
import { visible } from "../format.js";
import { button, notice, problem } from "../widgets.js";

/** How many characters the page keeps. More would make the browser slow. */
const maxChars = 200_000;

/** Matches the codes for colors, character sets and the cursor, which only a terminal understands. */
// eslint-disable-next-line no-control-regex
const terminalCodes = /\x1b(?:\[[0-?]*[ -/]?[@-~]|[()][0-~]|[78=>])|[\x0e\x0f]/g;

/** Matches the start of such a code at the end of a text. */
// eslint-disable-next-line no-control-regex
const partialCode = /\x1b(?:\[[0-?]{0,64}[ -/]?|[()])?$/;

/**
 * Returns a function that makes plain text of the pieces of one source, which can end within a character or a code. It removes a
 * terminal's codes, and makes other control characters visible, but for those of layout. Text after a carriage return replaces
 * its line, and `replaces` says that this applies to the line which earlier pieces have begun.
 */
function plainDecoder() {
  const decoder = new TextDecoder();
  let held = ""; // its meaning depends on what follows
  return (/** @type {Uint8Array} */ bytes) => {
    const raw = held + decoder.decode(bytes, { stream: true });
    const text = raw.replace(partialCode, "").replace(terminalCodes, "").replace(/\r+/g, "\r");
    held = (text.endsWith("\r") ? "\r" : "") + (partialCode.exec(raw)?.[0] ?? "");
    const lines = text.split("\n").map((line) => line.replace(/\r$/, ""));
    return {
      text: lines.map((line) => line.slice(line.lastIndexOf("\r") + 1)).join("\n").replace(/[^\t\n]+/g, visible),
      replaces: lines[0]?.includes("\r"),
    };
  };
}

/** @param {Job} job @param {AbortSignal} signal */
export function outputView(job, signal) {
  return h("div", {}, job.output && notice("info", `The job writes its output to the file ${visible(job.output)}`),
    followOutput(`jobs/${job.id}/output`, `unum logs ${job.label}`, signal));
}

/**
 * Returns an element that shows a stream of output as it arrives.
 * @param {string} path @param {string} command prints all of the output @param {AbortSignal} signal
 * @param {(piece: Output) => string} [label] names the source at the start of each line
 */
export function followOutput(path, command, signal, label) {
  const log = h("pre", { class: "output", tabindex: 0, role: "log", "aria-live": "off", "aria-label": "Output" });
  const truncated = notice("info", "Only the end of the output is shown.", command);
  const status = h("footer");

  async function follow() {
    /** Each descriptor of each job has its own. @type {Map<string, ReturnType<typeof plainDecoder>>} */
    const decoders = new Map();
    let unfinished = ""; // the source of the last line, until that line ends
    /** What that source has written there. @type {Text[]} */
    let lastLine = [];
    let chars = 0;
    let atEnd = true;
    let frame = 0;
    log.replaceChildren();
    log.hidden = false;
    log.onscroll = () => (atEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 40);
    truncated.hidden = true;
    status.replaceChildren(h("span", { class: "following" }, "Following"));

    function eraseLastLine() {
      for (const node of lastLine.splice(0).filter((n) => log.contains(n))) {
        chars -= node.length;
        (node.parentElement?.childNodes.length === 1 ? node.parentElement : node).remove();
      }
    }
    /** With labels, a line never holds the text of two sources. @param {HTMLElement} span @param {string} text @param {string} source @param {string} [name] */
    function appendLines(span, text, source, name) {
      for (const [part] of text.matchAll(name === undefined ? /^[^]*\n|[^\n]+/g : /[^\n]*\n|[^\n]+/g)) {
        if (unfinished !== source) {
          lastLine = [];
          if (name !== undefined) span.append(unfinished && "\n", h("span", { class: "source" }, `${visible(name)} | `));
        }
        lastLine.push(span.appendChild(new Text(part)));
        unfinished = part.endsWith("\n") ? "" : source;
      }
    }
    /** Descriptor 0 carries remarks of the daemon. @param {Output} piece */
    function append(piece) {
      const source = `${piece.job} ${piece.fd}`;
      const decode = decoders.get(source) ?? plainDecoder();
      decoders.set(source, decode);
      const { text, replaces } = decode(Uint8Array.from(atob(piece.data), (c) => c.charCodeAt(0)));
      if (!text) return;
      const span = log.appendChild(h("span", { class: ["remark", "stdout", "stderr"][piece.fd] }));
      if (replaces && unfinished === source) eraseLastLine();
      else if (replaces && unfinished && !label) span.append("\n"); // no source erases another's text
      appendLines(span, label && piece.fd === 0 ? `${text}\n` : text, source, label?.(piece));
      for (chars += span.textContent.length; chars > maxChars && log.firstChild && log.firstChild !== log.lastChild; log.firstChild.remove()) {
        chars -= log.firstChild.textContent?.length ?? 0;
        if (log.firstChild.contains(lastLine[0] ?? null)) lastLine.shift();
        truncated.hidden = false;
      }
      cancelAnimationFrame(frame);
      frame = requestAnimationFrame(() => atEnd && log.scrollTo(0, log.scrollHeight));
    }
    try {
      await stream("GET", path, signal, append);
      status.replaceChildren(chars > 0 ? "End of the output" : "Nothing was written here");
    } catch (error) {
      status.replaceChildren(problem(error), button("Try again", follow));
    }
    log.hidden = chars === 0;
  }
  follow();
  return h("div", {}, truncated, log, status);
}
