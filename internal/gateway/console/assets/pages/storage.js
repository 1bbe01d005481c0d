// Volumes, snapshots, backups, shares and disks.

import { post } from "../api.js";
import { ask, encoded, field } from "../dialogs.js";
import { h } from "../dom.js";
import { bytes, fileName, number, sentence, time, visible } from "../format.js";
import { Panel, poll, live } from "../live.js";
import { badge, button, card, empty, heading, iconButton, meter, pager, table } from "../widgets.js";

const snapshotsPerPage = 10;

/** @param {import("../app.js").Context} context */
export function storagePage({ session, signal }) {
  const [volumes, disks] = [new Panel(), new Panel()];
  let offset = 0;
  /** @type {ReturnType<typeof live>} */
  const snapshots = live(signal, () => "snapshots", 10_000, (/** @type {Snapshot[]} */ all) => {
    if (all.length === 0) return empty("history", "No snapshots", "A snapshot keeps a volume as it is now, so that you can restore files later.");
    if (offset >= all.length) offset = 0;
    const end = Math.min(offset + snapshotsPerPage, all.length);
    /** @param {number} to */
    const go = (to) => () => {
      offset = to;
      snapshots.refresh();
    };
    return [
      snapshotTable(all.slice(offset, end), session, snapshots.refresh),
      all.length > snapshotsPerPage && pager(`${offset + 1}–${end} of ${number(all.length)}`, offset > 0 && go(offset - snapshotsPerPage), end < all.length && go(end)),
    ];
  });
  poll(signal, () => "capacity", 10_000, (/** @type {Capacity} */ capacity) => {
    volumes.show(volumeTable(capacity.volumes, session, snapshots.refresh));
    disks.show(diskTable(capacity));
  }, (error) => {
    volumes.fail(error);
    disks.fail(error);
  });
  const shares = live(signal, () => "shares", 10_000, (/** @type {Share[]} */ all) => shareTable(all, session));
  const backups = session.admin ? [card("Backups", live(signal, () => "backups", 10_000, backupTable).element)] : [];
  return [heading("Storage"), card("Volumes", volumes.element), card("Snapshots", snapshots.element), ...backups, card("Shares", shares.element), card("Disks", disks.element)];
}

/** Links to a directory in the file browser. The path is empty if it is unknown. @param {string} text @param {string} path */
function browse(text, path) {
  return path ? h("a", { href: `#/files${path}` }, text) : h("strong", {}, text);
}

/** @param {Session} session @param {string} path */
function fullPath(session, path) {
  return path && h("small", {}, session.mount + (path === "/" ? "" : fileName(path)));
}

/** @param {Volume[]} volumes @param {Session} session @param {() => void} refresh */
function volumeTable(volumes, session, refresh) {
  /** @param {Volume} v */
  const snapshot = (v) => ask({
    title: `Take a snapshot of ${v.name}`, verb: "Take snapshot",
    content: field("Name", h("input", { name: "name", placeholder: "The current time", autocomplete: "off" })),
    action: (form) => post(`snapshots/create?volume=${encodeURIComponent(v.name)}&name=${encoded(form, "name")}`).finally(refresh),
  });
  return table(volumes, (v) => v.name, [
    ["Volume", (v) => [browse(v.name, v.path), fullPath(session, v.path)], "grow"],
    ["State", (v) => (v.state !== "mounted" ? badge(v.state, "busy") : v.leader ? badge("available", "good") : badge("no leader", "error")), "wide"],
    ["Size", (v) => (v.quota ? meter(v.bytes / v.quota, `${bytes(v.bytes)} of ${bytes(v.quota)}`, true) : bytes(v.bytes))],
    ["Files", (v) => number(v.files), "number wide"],
    ["Only in snapshots", (v) => (v.snapshots_more ? "over " : "") + bytes(v.snapshot_bytes), "number wide"],
    ["Copies", (v) => (v.ec ? `${v.ec.data}+${v.ec.parity}` : v.copies), "number wide"],
    ["Actions", (v) => session.admin && v.state === "mounted" && button("Snapshot", () => snapshot(v), "small"), "buttons"],
  ]);
}

/** @param {Snapshot[]} snapshots @param {Session} session @param {() => void} refresh */
function snapshotTable(snapshots, session, refresh) {
  /** @param {Snapshot} s */
  const remove = (s) => ask({
    title: "Delete this snapshot?", verb: "Delete", danger: true,
    content: h("p", {}, "The versions of files that only ", h("strong", {}, visible(s.name)), ` of volume ${s.volume} keeps will be lost. The snapshots that were taken with it, of the volumes inside, are deleted too. This cannot be undone.`),
    action: () => post(`snapshots/delete?volume=${encodeURIComponent(s.volume)}&name=${encodeURIComponent(s.name)}`).finally(refresh),
  });
  return table(snapshots, (s) => `${s.volume}/${s.name}`, [
    ["Snapshot", (s) => browse(visible(s.name), s.path), "grow"],
    ["Volume", (s) => s.volume],
    ["Taken", (s) => time(s.taken), "wide"],
    ["Files", (s) => number(s.files), "number wide"],
    ["Size", (s) => bytes(s.bytes), "number"],
    ["Actions", (s) => session.admin && iconButton("remove", `Delete ${visible(s.name)} of ${visible(s.volume)}`, () => remove(s)), "buttons"],
  ]);
}

/** @type {Record<string, Parameters<typeof badge>[1]>} */
const backupTones = { ok: "good", planned: "neutral", failed: "error", damaged: "error" };

/** @param {BackupDestination[]} destinations */
function backupTable(destinations) {
  if (destinations.length === 0) return empty("history", "No backups", "Back up the cluster every night with ", h("code", {}, "unum backup schedule"), ".");
  /** @param {string | undefined} stamp */
  const next = (stamp) => stamp && h("small", {}, `next: ${time(stamp)}`);
  /** @param {Verification} v */
  const result = (v) => (v.damaged ? `${number(v.damaged.length)} damaged` : v.checksums_only ? "checksums match" : "intact");
  return table(destinations, (d) => d.destination, [
    ["Destination", (d) => [h("strong", {}, visible(d.destination)), d.problems?.map((text) => h("p", { class: "risk" }, visible(sentence(text))))], "grow"],
    ["Last backup", (d) => [d.last_success ? time(d.last_success) : "never", next(d.next)], "wide"],
    ["Verified", ({ verification: v }) => [v.finished ? [time(v.finished), h("small", {}, result(v))] : "never", next(v.next)], "wide"],
    ["State", (d) => badge(d.state, backupTones[d.state] ?? "warning")],
  ]);
}

/** @param {Share[]} shares @param {Session} session */
function shareTable(shares, session) {
  if (shares.length === 0) return empty("directory", "No shares", "Serve a directory over NFS, S3 or WebDAV with ", h("code", {}, "unum share add"), ".");
  return table(shares, (s) => s.name, [
    ["Share", (s) => [browse(s.name, s.path), " ", s.public && badge("public", "warning"), fullPath(session, s.path), s.problems?.map((text) => h("p", { class: "risk" }, text))], "grow"],
    ["Protocols", (s) => [s.protocols.join(", "), s.cors && h("small", {}, `CORS: ${s.cors.join(", ")}`)]],
    ["Access", (s) => [s.read_only ? "read-only" : "read and write", h("small", {}, s.allow ? `from ${s.allow.join(", ")}` : "from anywhere")], "wide"],
    ["Address", (s) => [s.address ?? "each node's own", s.servers && h("small", {}, `served by ${s.servers.length > 4 ? `${s.servers.length} nodes` : s.servers.join(", ")}`)], "wide"],
    ["State", (s) => (!s.servers ? badge("not served", "error") : s.problems ? badge("degraded", "warning") : badge("served", "good"))],
  ]);
}

/** @param {Capacity} capacity */
function diskTable(capacity) {
  return [
    table(capacity.nodes, (d) => d.id, [
      ["Node", (d) => [h("strong", {}, d.id), d.hostname !== d.id && ` ${d.hostname}`, " ", !d.alive && badge("down", "error")]],
      ["Used", (d) => d.disk_bytes > 0 && meter(1 - d.free_bytes / d.disk_bytes, `${bytes(d.disk_bytes - d.free_bytes)} of ${bytes(d.disk_bytes)}`, true), "grow"],
      ["File contents", (d) => d.disk_bytes > 0 && bytes(d.content_bytes), "number wide"],
      ["Other", (d) => d.disk_bytes > 0 && bytes(d.other_bytes), "number wide"],
      ["Free", (d) => d.disk_bytes > 0 && bytes(d.free_bytes), "number"],
    ]),
    h("footer", {}, `There is room for ${bytes(capacity.free_bytes)} of files, with ${capacity.copies === 1 ? "1 copy" : `${capacity.copies} copies`} of each.`),
  ];
}
