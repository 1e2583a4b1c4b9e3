// Dialogs: a node with its supervision trees and mailboxes, or the result of a search for workers.

import { byId, element } from "./shared/element.js"
import { ask } from "./ask.js"
import { childLink, hasShards, labelLink } from "./links.js"
import { shardsText, table } from "./table.js"

const FOUND_MAX = 20 // the server sends no more

export const showNode = name => showAnswer(name, `node?name=${encodeURIComponent(name)}`, found => {
  const errors = Object.entries(found.counters).filter(([, count]) => count).map(([what, count]) => `, ${count} ${what}`).join("")
  const processes = element("table")
  table(processes, ["process", "status", "#queued", "current function"], found.processes.filter(each => each.queued)
    .map(each => [labelLink(each.name), each.status, each.queued, each.current]), "No queued messages.")
  const overload = element("table")
  table(overload, ["subject", "reason", "#count"], found.overload.map(each => [each.subject, each.reason, each.count]), "")
  const kinds = element("table")
  table(kinds, ["kind", "#awake", "#shards here", "-in use", "-configured", "-max_awake", "#evicted"], found.kinds.map(each =>
    [each.kind, each.awake, each.shards, shardsText(each.in_use), shardsText(each.configured), each.max_awake ?? "–", each.evicted]), "")
  return [element("p", { class: "faint" }, `OS process ${found.os_pid}, ${found.dropped_messages} dropped messages${errors}. Read at ${new Date().toLocaleTimeString()}`),
    ...(found.kinds.length ? [element("h3", {}, "Workers"), element("div", { class: "scroll" }, kinds)] : []),
    ...(found.overload.length ? [element("h3", {}, "Overload since startup"), element("div", { class: "scroll" }, overload)] : []),
    element("h3", {}, "Supervision"), element("ul", { class: "tree" }, ...found.trees.map(each => branch(each))),
    element("h3", {}, "Longest mailboxes"), element("div", { class: "scroll" }, processes)]
})

export const showFound = text => showAnswer(`Workers matching “${text}”`, `find?text=${encodeURIComponent(text)}`, found => {
  const workers = element("table")
  table(workers, ["worker", "supervisor", "node", "state"], found.map(each => [childLink(each.scope, each.id), each.scope, each.node, each.state]), "No worker matches. To find one that sleeps, type its whole key.")
  return [element("div", { class: "scroll" }, workers),
    hasShards() && element("p", { class: "faint" }, "A worker in a shard is found only by its whole key, even while it is awake."),
    found.length === FOUND_MAX && element("p", { class: "faint" }, `Showing the first ${FOUND_MAX}. Type more of the id to narrow the search.`)].filter(Boolean)
})

// Open the dialog at once: a node that is in trouble may take seconds to answer.
async function showAnswer(title, path, draw) {
  const waiting = element("p", { class: "faint" }, "Loading …"), dialog = byId("details")
  dialog.replaceChildren(element("form", { method: "dialog" }, element("button", {}, "Close")), element("h2", { id: "title" }, title), waiting)
  if (!dialog.open) dialog.showModal()
  const found = await ask(path)
  waiting.replaceWith(...(found.problem ? [element("p", { class: "bad" }, found.problem)] : draw(found)))
}

function branch({ title, id, scope, label, state, children, left_out }, parentScope) {
  const below = [...children.map(each => branch(each, scope)), ...(left_out && children.length ? [element("li", { class: "faint" }, `and ${left_out} more`)] : [])]
  return element("li", {}, childLink(parentScope, id, title), label && label !== title && element("span", { class: "faint" }, ` ${label}`),
    left_out > 0 && !children.length && ` · ${left_out.toLocaleString("en")} awake`, // a shard lists no workers
    state !== "running" && element("span", { class: "look" }, ` ${state}`), below.length > 0 && element("ul", {}, ...below))
}
