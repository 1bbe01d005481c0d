// The user's notices, which every page shows until they are dismissed.

import { post } from "./api.js";
import { attempt } from "./dialogs.js";
import { h, render } from "./dom.js";
import { time } from "./format.js";
import { poll } from "./live.js";
import { button } from "./widgets.js";

/** @param {AbortSignal} signal */
export function noticeBoard(signal) {
  const element = h("div", { role: "status" });
  /** The number before the first notice to show. It stays when a terminal marks later ones as read. @type {number | undefined} */
  let after;
  /** @param {number} through */
  const dismiss = (through) => attempt(async () => {
    await post("notices/read", { through });
    after = through;
    refresh();
  });
  const refresh = poll(signal, () => `notices?after=${after ?? ""}`, 3000, (/** @type {NoticeList} */ { notices, read }) => {
    after = Math.min(after ?? read, read);
    render(element, notices.length > 0 && h("section", { class: "notices", "aria-label": "Notices" },
      h("div", { tabindex: 0 }, notices.map((n) => h("article", { "data-key": n.number }, h("small", {}, `From ${n.sender} on ${n.node}, ${time(n.time)}`), h("p", {}, n.text)))),
      button("Mark as read", () => dismiss(Math.max(...notices.map((n) => n.number))))));
  }, () => {}); // the banner reports an outage
  return element;
}
