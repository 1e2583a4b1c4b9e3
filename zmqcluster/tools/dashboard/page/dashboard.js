// The dashboard: draws each View that the server sends. It changes the page in place, and never pauses.

import { byId, element, update } from "./shared/element.js"
import { Picture } from "./shared/picture.js"
import { showBus } from "./bus.js"
import { showFound, showNode } from "./details.js"
import { showJobs } from "./jobs.js"
import { labelLink, setKinds } from "./links.js"
import { follow } from "./live.js"
import { age, duration, rate, sentence, status } from "./parts.js"
import { shardsText, table, trend } from "./table.js"
import { showWorker } from "./worker.js"
import { Workers } from "./workers.js"

const NODES_DRAWN_MAX = 9 // above this, only the table is shown
const NAMED_MAX = 4 // nodes named as reporters of an event
const TEXT_MAX = 200 // characters of a collapsed event
const OF_WORKERS = ["gen_server.terminated", "job.failed"] // events that may be about a worker
// The columns of the two tables of work, each with its level and the statuses that it adds up.
const REPAIRS = { failed: ["bad", "failed"], held: ["bad", "held", "held mail"], parked: ["bad", "parked"], overdue: ["look", "overdue", "overdue mail"] }
const WAITS = { queued: [null, "queued mail"], delayed: [null, "delayed mail"], suspended: [null, "suspended"], retrying: ["look", "retrying", "suspected"] }
const LIMIT = "zmqcluster.limit:" // begins the kind of a limit
const URGENCY = { down: 0, up: 2 } // other states are between them

const picture = new Picture(byId("picture"), { onNode: name => showNode(nameOf.get(name) ?? name) })
const workers = new Workers()
const nameOf = new Map() // full names of the nodes, by short name

function showLate(age_ms) {
  byId("page").classList.add("old")
  const what = age_ms === null ? "There are no figures yet." : `The figures below are old: the last update was ${age(age_ms)} ago.`
  update(byId("sentences"), sentence({ level: "bad", what, link: "",
    more: "Waiting for the dashboard's server, which may be frozen or unreachable. If it was restarted, open the URL that it printed." }))
}

// An element loses the focus when it moves, as when the rows of a table change their order.
function showLive(view) {
  const focused = document.activeElement
  byId("page").classList.remove("old")
  show(view)
  if (document.activeElement !== focused) focused.focus({ preventScroll: true })
}

function show(view) {
  setKinds(view.kinds)
  document.title = view.cluster ? `${view.cluster} · dashboard` : "zmqcluster"
  for (const each of document.querySelectorAll(".cluster")) update(each, `Cluster ${view.cluster}`)
  nameOf.clear()
  for (const node of [...view.nodes, ...view.clients]) nameOf.set(node.name, node.full_name)
  update(byId("sentences"), ...view.sentences.map(sentence))
  byId("search").hidden = !view.has_workers
  update(byId("nodes-title"), view.has_workers ? "Where do the workers run?" : "Which programs run?")
  showPicture(view)
  showBus(view)
  if (view.has_workers) showNodes(view.nodes, view.kinds)
  else showPrograms([...view.nodes, ...view.clients])
  showClients(view.has_workers ? view.clients : [])
  showKinds(view.kinds.filter(each => !each.kind.startsWith(LIMIT)))
  showLimits(view.work.filter(each => each.kind.startsWith(LIMIT)))
  showWork(view.work)
  showQueues(view.queues, [...view.nodes, ...view.clients])
  showCalls(view.calls)
  showStores(view.stores)
  showEvents(view)
  byId("clock").textContent = `As of ${new Date(view.clock_ms).toLocaleTimeString()}`
}

function showPicture({ nodes, edges, has_workers }) {
  const isDrawn = has_workers && nodes.length > 0 && nodes.length <= NODES_DRAWN_MAX
  byId("stage").hidden = !isDrawn
  byId("page").classList.toggle("many", !isDrawn)
  if (!isDrawn) return
  const { places, each } = workers.place(nodes)
  picture.draw({ nodes, edges, workers: places })
  byId("scale").textContent = each === 1 ? "a worker" : `${each.toLocaleString("en")} workers`
}

function showNodes(all, kinds) {
  const nodes = all.length <= NODES_DRAWN_MAX ? all : byUrgency(all)
  const hasShards = kinds.some(kind => kind.in_use.some(Boolean))
  const shardsOf = node => kinds.some(kind => node.name in kind.shards) ? sum(kinds.map(kind => kind.shards[node.name] ?? 0)) : "–"
  table(byId("nodes"), ["node", "state", ...(hasShards ? ["#shards"] : []), "#workers", "last two minutes", "-processes", "-seen by"], nodes.map(node => [
    ...nameAndState(node),
    ...(hasShards ? [shardsOf(node)] : []), node.workers == null ? unknown(node) : reported(node.workers, node), trend(node.workers_then, node.states_then), node.processes == null ? unknown(node) : reported(node.processes, node), `${node.seen_by} of ${node.others}`,
  ]), "No node responds.")
}

function showPrograms(programs) {
  table(byId("nodes"), ["program", "state", "last two minutes", "-host"], byUrgency(programs).map(node =>
    [...nameAndState(node), trend([], node.states_then), node.full_name.split("@")[1]]), "No program responds.")
}

const byUrgency = nodes => [...nodes].sort((one, other) => (URGENCY[one.state] ?? 1) - (URGENCY[other.state] ?? 1))

const nameAndState = node => [
  element("button", { "data-key": node.full_name, onclick: () => showNode(node.full_name) }, node.name),
  element("span", { class: node.state === "up" ? "good" : node.state === "down" ? "bad" : "look" }, node.state),
]

// A node that does not answer keeps the counts of its last report.
const reported = (count, node) => node?.age_s ? element("span", { class: "faint" }, `${count.toLocaleString("en")} (${age(1000 * node.age_s)} ago)`) : count

function showClients(clients) {
  byId("clients").hidden = !clients.length
  update(byId("clients"), `Web processes and other clients (${clients.length}):`, ...byUrgency(clients).slice(0, NODES_DRAWN_MAX).flatMap(client =>
    [" ", element("button", { "data-key": client.full_name, onclick: () => showNode(client.full_name) }, client.name),
      client.state === "up" ? "" : ` (${client.state})`]), clients.length > NODES_DRAWN_MAX ? " …" : "")
}

const unknown = node => node.state === "down" ? "–" : "?"

function showKinds(kinds) {
  byId("awake").hidden = !kinds.length
  const hasLimit = kinds.some(kind => kind.max_awake.length)
  table(byId("kinds"), ["kind", "#shards", "#awake", "-per node", ...(hasLimit ? ["-max_awake", "-evicted/s"] : [])], kinds.map(kind => [
    kind.kind, shardsCell(kind), sum(Object.values(kind.awake)), range(Object.values(kind.awake)),
    ...(!hasLimit ? [] : kind.max_awake.length ? [range(kind.max_awake), rate(kind.evicted_per_s)] : ["–", "–"]),
  ]), "")
}

function showWork(work) {
  byId("work").hidden = !work.length
  workTable(byId("work-counts"), REPAIRS, work.filter(each => each.problem || hasAny(each, REPAIRS)), "Nothing needs a repair.")
  const waiting = work.filter(each => hasAny(each, WAITS) && !each.limit)
  byId("waiting").hidden = !waiting.length
  workTable(byId("waiting-counts"), WAITS, waiting, "")
}

const hasAny = ({ counts }, columns) => Object.values(columns).some(([, ...statuses]) => statuses.some(each => counts[each]))

function workTable(place, columns, rows, none) {
  table(place, ["kind", ...Object.keys(columns).map(name => `#${name}`)], rows.map(({ kind, counts, lower_bounds, is_hosted }) => [
    element("span", {}, kind || "other kinds", kind && !is_hosted && element("small", { class: "faint" }, " no node runs it")),
    ...Object.values(columns).map(([level, ...statuses]) => {
      const total = sum(statuses.map(each => counts[each] ?? 0)), more = statuses.some(each => lower_bounds.includes(each)) ? "+" : ""
      return element("span", { class: total ? level : null }, statuses[0] in counts ? `${total.toLocaleString("en")}${more}` : "?")
    }),
  ]), none)
}

function showLimits(work) {
  byId("limits").hidden = !work.length
  table(byId("limit-counts"), ["limit", "status", "-holders", "#backlog", "#oldest wait"], work.map(({ kind, limit, problem }) => problem || !limit
    ? [kind.slice(LIMIT.length), status("unknown"), "?", "?", "?"]
    : [element("span", {}, limit.name, " ", element("small", { class: "faint" }, limit.settings)), status(limit.status),
      limit.holders, limit.backlog, limit.oldest_wait_s ? duration(Math.round(1000 * limit.oldest_wait_s)) : "–"]), "")
}

// The numbers in force, and those that wait for the end of a deploy.
function shardsCell({ in_use, configured }) {
  const waiting = [...new Set(Object.values(configured))].filter(count => !in_use.includes(count))
  return element("span", { class: waiting.length || in_use.length > 1 ? "look" : null },
    in_use.map(shardsText).join(" → "), waiting.length > 0 && ` (${waiting.map(shardsText).join(", ")} configured)`)
}

const sum = numbers => numbers.reduce((one, other) => one + other, 0)
const range = numbers => [...new Set([Math.min(...numbers), Math.max(...numbers)])].map(each => each.toLocaleString("en")).join(" – ")

function showQueues(queues, nodes) {
  table(byId("queues"), ["process", "node", "#queued", "-", "#growth/s"], queues.slice(0, 8).map(queue =>
    [labelLink(queue.process), queue.node, reported(queue.queued, nodes.find(node => node.name === queue.node)), trend(queue.queued_then), `${queue.growth < 0 ? "−" : "+"}${Math.abs(Math.round(queue.growth))}`]), "No queued messages.")
}

function showCalls(calls) {
  table(byId("calls"), ["method", "-calls/s", "-p50", "#p99", "#failed", "#timed out or shed"], calls.slice(0, 8).map(call => [
    call.method, rate(call.rate), call.p50, call.p99,
    element("span", { class: call.failed ? "look" : null }, call.failed.toLocaleString("en")),
    element("span", { class: call.timeouts ? "bad" : null }, call.timeouts.toLocaleString("en")),
  ]), "No calls.")
}

function showStores(stores) {
  byId("store").hidden = !stores.length
  update(byId("store-name"), [...new Set(stores.map(each => each.store))].join(", "))
  const worst = [...stores].sort((one, other) => other.backlog - one.backlog || other.median_s - one.median_s).slice(0, NODES_DRAWN_MAX)
  table(byId("stores"), ["node", "-changes/s", "#commit p50", "-slowest", "#backlog"], stores.filter(each => worst.includes(each)).map(each => [
    each.node, rate(each.changes_per_s), seconds(each.median_s), seconds(each.slowest_s),
    element("span", { class: each.trouble ? "bad" : null }, each.backlog.toLocaleString("en")),
  ]), "")
}

const seconds = time => time == null ? "–" : time < 1 ? `${rate(1000 * time)} ms` : `${time.toFixed(1)} s`

function showEvents({ events, clock_ms, names }) {
  update(byId("events"), ...events.map(event => {
    const key = `${event.clock_ms} ${event.about}`, [first, ...rest] = event.text.split("\n")
    const brief = first.length > TEXT_MAX ? `${first.slice(0, TEXT_MAX)} …` : first
    const detail = event.detail || (brief === first ? rest : [first, ...rest]).join("\n"), times = event.times > 1 ? ` (${event.times} times)` : ""
    const line = [element("b", { class: event.level }, OF_WORKERS.includes(event.kind) ? labelLink(event.about) : event.about), ` ${brief}${times} `, element("small", {}, `reported by ${event.by.length > NAMED_MAX ? `${event.by.length} nodes` : event.by.map(node => names[node] ?? node).join(", ")}`)]
    return element("li", { "data-key": key }, element("time", {}, ago(clock_ms - event.clock_ms)), element("div", {}, ...(detail
      ? [element("details", {}, element("summary", {}, ...line), element("pre", {}, detail))]
      : line)))
  }), ...(events.length ? [] : [element("li", { class: "faint" }, "No events yet.")]))
}

const ago = ms => ms < 1500 ? "now" : ms < 90_000 ? `${Math.round(ms / 1000)} s ago` : `${Math.round(ms / 60_000)} min ago`

byId("search").addEventListener("submit", event => {
  event.preventDefault()
  const text = new FormData(event.target).get("text").trim()
  if (text) showFound(text)
})
addEventListener("hashchange", showWorker)
addEventListener("hashchange", showJobs)
byId("reload-work").addEventListener("click", showJobs)
byId("refresh").addEventListener("click", showWorker)
showWorker()
showJobs()
follow(showLive, showLate)
