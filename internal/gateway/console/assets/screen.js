// The screen of a virtual machine. The server's screen.go has the other end.

import { h } from "./dom.js";
import RFB from "./lib/novnc/core/rfb.js";
import { name, remotePage } from "./remote.js";
import { button } from "./widgets.js";

const display = h("div", { class: "display" });

/** @type {RFB | undefined} */
let viewer;

/** The viewer removes itself from the display when its WebSocket closes. @param {WebSocket} socket */
function attach(socket) {
  const holder = h("div");
  display.replaceChildren(holder);
  viewer = new RFB(holder, socket);
  viewer.background = "none";
  viewer.scaleViewport = true;
  viewer.addEventListener("connect", () => viewer?.focus());
}

function pressCtrlAltDel() {
  viewer?.sendCtrlAltDel();
  viewer?.focus();
}

const path = () => `vms/${encodeURIComponent(name)}/screen`;
const connect = remotePage({ kind: "Screen", display, controls: [button("Ctrl-Alt-Del", pressCtrlAltDel)], path, attach });
connect();
