// Follows the output of a job, or of services.

import { stream } from "../api.js";
import { h } from "../dom.js";
import { visible } from "../format.js";
import { button, notice, problem } from "../widgets.js";

/** How many characters the page keeps. More would make the browser slow. */
const maxChars = 200_000;

/** Matches the escape sequences for colors and the cursor, which only a terminal understands. */
// eslint-disable-next-line no-control-regex
const terminalCodes = /\x1b\[[0-9;?]*[A-Za-z]/g;

/** Removes a terminal's escape sequences, and makes other control characters visible, but for those of layout. @param {string} text */
function plain(text) {
  return text.replace(terminalCodes, "").replace(/[^\t\n\r]+/g, visible);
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
    /** A piece can end within a character, so each descriptor of each job has a decoder. @type {Map<string, TextDecoder>} */
    const decoders = new Map();
    let unfinished = ""; // the source of the last line, until that line ends
    let chars = 0;
    let atEnd = true;
    let frame = 0;
    log.replaceChildren();
    log.hidden = false;
    log.onscroll = () => (atEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 40);
    truncated.hidden = true;
    status.replaceChildren(h("span", { class: "following" }, "Following"));

    /** A line never holds the text of two sources. @param {HTMLElement} span @param {string} text @param {string} source @param {string} name */
    function appendLabelled(span, text, source, name) {
      for (const [line] of text.matchAll(/[^\n]*\n|[^\n]+/g)) {
        if (unfinished && unfinished !== source) span.append("\n");
        if (unfinished !== source) span.append(h("span", { class: "source" }, `${visible(name)} | `));
        span.append(line);
        unfinished = line.endsWith("\n") ? "" : source;
      }
    }
    /** Descriptor 0 carries remarks of the daemon. @param {Output} piece */
    function append(piece) {
      const source = `${piece.job} ${piece.fd}`;
      const decoder = decoders.get(source) ?? new TextDecoder();
      decoders.set(source, decoder);
      const text = plain(decoder.decode(Uint8Array.from(atob(piece.data), (c) => c.charCodeAt(0)), { stream: true }));
      const span = log.appendChild(h("span", { class: ["remark", "stdout", "stderr"][piece.fd] }));
      if (label) appendLabelled(span, piece.fd === 0 ? `${text}\n` : text, source, label(piece));
      else span.append(text);
      for (chars += span.textContent.length; chars > maxChars && log.firstChild && log.firstChild !== log.lastChild; log.firstChild.remove()) {
        chars -= log.firstChild.textContent?.length ?? 0;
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
