// The versions of a configuration, what each has changed, and the way back to one.
//
// The server's record of a change has the content before it. So the content after it is that of the next record, or the current one.
// Only the first record of a configuration has the content that it has published.

import { described, hasChanged, live, read, replacing, send } from "./api.js";
import { change, isUnderWay, problem } from "./changes.js";
import { compare, count, counted, view } from "./diff.js";
import { h } from "./dom.js";
import { kindOf } from "./editor.js";
import { t } from "./language.js";
import { address, adjust, ago, careful, failure, pending, route } from "./parts.js";
import { mayWrite } from "./rights.js";

/** The most that the server lists at once. */
const MAX = 500;

export function versions(shown, key, current, revision) {
  const load = (signal) => read("cs/history", { ...key, search: "accurate", pageNo: 1, pageSize: MAX }, signal);
  const source = live(`history ${JSON.stringify(key)}`, revision, load, { keeps: true, once: true });
  if (!source.data) return pending(source);
  const { pageItems: records, totalCount } = source.data;
  if (records.length === 0) return h("p", { class: "quiet pad" }, t`There is no change of the last 30 days.`);
  return [
    failure(source.failure),
    h(
      "ol",
      { class: "versions" },
      records.map((record, at) => version(shown, key, current, records, record, at)),
    ),
    totalCount > MAX && h("p", { class: "quiet pad" }, t`${totalCount - MAX} earlier changes are not shown.`),
  ];
}

function version(shown, key, current, records, record, at) {
  const kind = record.opType.trim();
  const isOpen = shown.get("version") === record.id;
  const isCurrent = at === 0 && kind !== "D";
  const href = address("configurations", shown.item, { version: isOpen ? null : record.id });
  return h(
    "li",
    { key: record.id },
    h(
      "a",
      { class: "row", href, "aria-expanded": String(isOpen) },
      h("span", { class: `mark ${kind}` }),
      h("span", { class: "name" }, { I: t`Created`, U: t`Changed`, D: t`Deleted` }[kind]),
      ago(record.lastModifiedTime.replace("+0000", "Z")),
      h("span", { class: "quiet" }, record.srcUser && record.srcIp ? t`${record.srcUser} from ${record.srcIp}` : record.srcUser || record.srcIp),
      isCurrent && h("span", { class: "chip" }, t`current`),
    ),
    isOpen && changes(shown, key, current, records, record, at, kind, isCurrent),
  );
}

function changes(shown, key, current, records, record, at, kind, isCurrent) {
  const whole = ({ id }, signal) => read("cs/history", { ...key, nid: id }, signal);
  const contentOf = async (one, signal) => (await whole(one, signal))?.content ?? "";
  // The deletion that has ended this version's configuration, whose record has its other fields.
  const deletion = records.slice(0, at + 1).findLast((one) => one.opType.trim() === "D");
  // The next change, whose record has the content after this one.
  const next = records[at - 1];
  const load = async (signal) => {
    const [own, after] = await Promise.all([contentOf(record, signal), next && kind === "U" ? contentOf(next, signal) : null]);
    const deleted = deletion && (await whole(deletion, signal));
    return { before: kind === "I" ? "" : own, after: { I: own, D: "", U: after }[kind], deleted };
  };
  const name = `restore ${JSON.stringify(key)} ${record.id}`;
  const hasConflict = hasChanged("seen version", name, current?.md5 ?? "") && !isUnderWay(name);
  const source = live("version", `${JSON.stringify(key)} ${record.id} ${next?.id} ${deletion?.id}`, load, { fixed: true });
  if (!source.data) return pending(source);
  const content = source.data.after ?? current?.content ?? "";
  const withCurrent = (hasConflict || shown.get("with") === "current") && !isCurrent;
  // A deletion has no content to restore but the one before it.
  const restored = kind === "D" ? source.data.before : content;
  const compared = withCurrent ? compare(current?.content ?? "", restored) : compare(source.data.before, content);
  const choice = (label, value) =>
    h("button", { "aria-pressed": String(withCurrent === (value === "current")), onclick: () => adjust({ with: value }) }, label);
  const isSame = current?.content === restored;
  const label = kind === "D" ? t`Restore the deleted content` : t`Restore this version`;
  const close = () => route().get("version") === record.id && adjust({ version: null, with: null });
  const run = () => change(name, () => restore(key, restored, current, source.data.deleted), close);
  return h(
    "div",
    { class: "version" },
    h(
      "div",
      { class: "tools" },
      !isCurrent &&
        !hasConflict &&
        h(
          "span",
          { class: "joined", role: "group", "aria-label": t`Compare` },
          choice(t`What it changed`, null),
          choice(t`What a restore would change`, "current"),
        ),
      counted(count(compared)),
      h("span", { class: "grow" }),
      !isSame &&
        mayWrite(key) &&
        (hasConflict
          ? careful(`${name} ${current?.md5}`, label, t`Replace it now?`, run)
          : h("button", { class: "primary", disabled: isUnderWay(name), onclick: run }, label)),
    ),
    hasConflict && !isSame && h("p", { class: "notice", role: "alert" }, t`Somebody else has published in the meantime. A restore would now change this:`),
    problem(name, hasConflict),
    view(compared),
  );
}

/** Publishes an earlier content again. A deleted configuration also gets the other fields that its record `deleted` has. */
function restore(key, content, current, deleted) {
  const fields = current ? { ...described(current), type: current.type } : { type: kindOf(key.dataId), appName: deleted?.appName || null, ...deleted?.details };
  return send("POST", "cs/configs", { ...key, ...fields, content, ...replacing(current) });
}
