// A terminal in a service's container. The server's terminal.go has the other end.

import { inform } from "./dialogs.js";
import { h } from "./dom.js";
import { bytes } from "./format.js";
import { FitAddon } from "./lib/xterm/addon-fit.js";
import { Terminal } from "./lib/xterm/xterm.js";
import { name, remotePage } from "./remote.js";
import { notice } from "./widgets.js";

/** The server's maxSocketMessage, in bytes. */
const maxMessage = 32 << 10;

/** A longer paste could fill the server's backlog, behind which this page's reports of shown output would wait. */
const maxPaste = 1 << 20;

const terminal = new Terminal({
  fontFamily: getComputedStyle(document.documentElement).getPropertyValue("--mono"), fontSize: 14, scrollback: 5000,
  theme: { background: "#0e1320", foreground: "#d6dcea" },
});
const fit = new FitAddon();
const holder = h("div");
const command = h("input", { name: "command", "aria-label": "Command", placeholder: "Command", autocapitalize: "off", spellcheck: "false" });
const user = h("input", { name: "user", "aria-label": "User", placeholder: "User", size: 8, autocapitalize: "off", spellcheck: "false" });

/** @type {WebSocket | undefined} */
let socket;

/** @param {WebSocket | undefined} to @param {string | Uint8Array<ArrayBuffer>} message */
function send(to, message) {
  if (to?.readyState === WebSocket.OPEN) to.send(message);
}

/** @param {Uint8Array<ArrayBuffer>} data */
function sendInput(data) {
  if (data.length > maxPaste) {
    inform("Nothing was pasted", notice("error", `a terminal takes at most ${bytes(maxPaste)} at once`, "upload a file on the Files page"));
    return;
  }
  for (let at = 0; at < data.length; at += maxMessage) send(socket, data.subarray(at, at + maxMessage));
}

function sendSize() {
  send(socket, JSON.stringify({ rows: terminal.rows, columns: terminal.cols }));
}

/** @param {WebSocket} opened */
function attach(opened) {
  socket = opened;
  // The output stays in bytes, because a message can end within a character.
  opened.onmessage = ({ data }) => terminal.write(new Uint8Array(data), () => send(opened, JSON.stringify({ shown: data.byteLength })));
  terminal.reset();
  terminal.focus();
  sendSize(); // it may have changed during the handshake
}

function path() {
  const query = new URLSearchParams({ rows: String(terminal.rows), columns: String(terminal.cols), command: command.value, user: user.value });
  return `services/${encodeURIComponent(name)}/terminal?${query}`;
}

const connect = remotePage({
  kind: "Terminal", display: h("div", { class: "display padded" }, holder), controls: [command, user], path, attach,
  loss: "This ends the shell and the command that runs in it.",
});
terminal.loadAddon(fit);
terminal.open(holder);
terminal.onData((text) => sendInput(new TextEncoder().encode(text)));
terminal.onBinary((text) => sendInput(Uint8Array.from(text, (c) => c.charCodeAt(0)))); // some reports of the mouse are not UTF-8
terminal.onResize(sendSize);
new ResizeObserver(() => fit.fit()).observe(holder);
fit.fit();
connect();
