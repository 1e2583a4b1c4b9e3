// The page of one worker, at #worker?kind=…&key=…. It is read when it is opened or refreshed, and wakes no worker.

import { byId, element } from "./shared/element.js"
import { ask } from "./ask.js"
import { workerLink } from "./links.js"
import { table } from "./table.js"

const LINE_MAX = 240 // characters of a collapsed value
const HIDDEN = {
  setting: "Values and error texts are hidden. To show them, start the nodes with ZMQCLUSTER_INSPECT_VALUES=yes.",
  format_status: "Values are hidden, because this class overrides format_status.",
}
const LEVELS = { parked: "bad", failed: "bad", retrying: "look", waiting: "look", interrupted: "look", running: "good", done: "good" }

let asked = 0 // an answer to an earlier request is dropped

export async function showWorker() {
  const query = new URLSearchParams(location.hash.startsWith("#worker?") ? location.hash.slice(8) : "")
  const kind = query.get("kind"), key = query.get("key"), page = byId("worker"), number = ++asked
  page.hidden = !(kind && key)
  byId("page").hidden = !page.hidden
  if (page.hidden) return
  byId("details").close()
  if (page.dataset.query !== `${query}`) byId("worker-body").replaceChildren(faint("Loading …"))
  page.dataset.query = `${query}`
  byId("worker-title").replaceChildren(element("span", { class: "faint" }, `${kind} / `), key)
  const found = await ask(`worker?${query}`)
  if (number === asked) byId("worker-body").replaceChildren(...(found.problem ? [element("p", { class: "bad lead" }, found.problem)] : draw(found)))
}

function draw(found) {
  const { saved, clock_ms } = found, when = ms => time(ms, clock_ms)
  const sections = saved.problem ? [[], []] : [
    [attributes(saved), ...(saved.hidden_by ? [] : saved.collections.map(collection))],
    [jobs(saved, when), mail(saved, when), alarms(saved, when)],
  ]
  return [
    element("div", { class: "lead" }, ...place(found), saved.problem && element("p", { class: "bad" }, saved.problem),
      saved.hidden_by && element("p", { class: "note" }, HIDDEN[saved.hidden_by]),
      found.unasked.length > 0 && element("p", { class: "note" }, `Not answering: ${found.unasked.join(", ")}. Crashes there are not shown.`)),
    element("div", { class: "column" }, ...sections[0]), element("div", { class: "column" }, crash(found.crash, when), ...sections[1]),
    element("footer", { class: "faint" }, `Its last commit, read at ${new Date(clock_ms).toLocaleTimeString()}`),
  ]
}

function place({ instances, server, saved, shard, unasked }) {
  const isUnknown = !instances.length && unasked.includes(shard?.node)
  const nodes = instances.map(each => each.node).join(" and "), has = saved.size_bytes != null
  const [level, what] = instances.length > 1 ? ["bad", `Runs on both ${nodes}.`] : nodes ? ["good", `Runs on ${nodes}.`]
    : isUnknown ? ["look", "The node of its shard does not answer."] : saved.problem ? ["look", "Does not run."] : has ? ["", "Sleeps."] : ["look", "Does not run, and has never saved a state."]
  const more = instances.length > 1 ? "The store refuses the changes of the stale instance." : !nodes && has && !isUnknown ? "A call, an alarm or mail wakes it." : ""
  const process = instances[0]?.process
  const facts = [`class ${server}`, shard && `shard ${shard.number} of ${shard.count}, ${shard.node ? `on ${shard.node}` : "which does not run yet"}`,
    has && `version ${saved.version}`, has && `state of ${size(saved.size_bytes)}`,
    process && count(process.queued, "queued message"), process?.current && `now in ${process.current}`]
  return [element("p", {}, element("b", { class: level }, what), ` ${more}`), element("p", { class: "note" }, facts.filter(Boolean).join(" · "))]
}

// Without values, a Log or a Table is one more line here.
const attributes = saved => section("attributes", "Attributes", "", saved.hidden_by
  ? listing(["name", "#size"], [...saved.attributes.map(each => [each.name, size(each.size_bytes)]), ...saved.collections.map(each => [each.name, length(each)])], "None are saved.")
  : listing(["name", "#size", "value"], saved.attributes.map(each => [each.name, size(each.size_bytes), value(each.value)]), "None are saved.", "values"))

const length = ({ type, count: total, start }) => `${type} of ${count(total, type === "Log" ? "item" : "row")}${start ? `, from position ${start.toLocaleString("en")}` : ""}`

function collection(found) {
  const { name, type, count: total, rows } = found, isLog = type === "Log", part = rows.length && rows.length < total ? `; the ${isLog ? "last" : "first"} ${rows.length}` : ""
  return section(null, name, `${length(found)}${part}`,
    rows.length > 0 && listing([isLog ? "position" : "key", "value"], rows.map(row => [value(row.key), value(row.value)]), "", "values"))
}

const jobs = (saved, when) => section("jobs", "Jobs", first(saved.jobs, saved.jobs_count), entries(saved.jobs.map(job => [
  element("p", {}, status(job.status), " "),
  value(`${job.name}(${job.arguments ?? "…"})`),
  note(`started ${when(job.started_ms)}`, `attempt ${job.attempt}`, job.wake_ms && `resumes ${when(job.wake_ms)}`, `id\u00a0${job.id}`),
  job.problem && element("p", { class: "bad" }, job.problem),
  job.steps.length > 0 && element("ol", { class: "steps" },
    job.steps_count > job.steps.length && element("li", { class: "faint" }, count(job.steps_count - job.steps.length, "earlier step")),
    ...job.steps.map(step => element("li", {}, status(step.status), " ", element("code", {}, step.name), " ",
      element("small", {}, `${when(step.at_ms)}${step.status === "done" ? ` · ${size(step.size_bytes)}` : ""}`), step.value != null && value(step.value)))),
]), "No unfinished job."))

const mail = (saved, when) => section("mail", "Mail", saved.has_more_mail ? `the first ${saved.mail.length}` : "", entries(saved.mail.map(letter => [
  element("p", {}, status(letter.status), letter.is_undelivered ? " Undelivered: " : " "),
  value(`${letter.method}(${letter.arguments ?? "…"})`),
  note(letter.sender ? element("span", {}, letter.is_undelivered ? "returned by " : "from ", workerLink(letter.sender.kind, letter.sender.key, `${letter.sender.kind}/${letter.sender.key}`)) : "enqueued",
    `due ${when(letter.due_ms)}`, letter.attempts > 0 && count(letter.attempts, "attempt"), letter.retry_ms > 0 && `retry ${when(letter.retry_ms)}`, `id\u00a0${letter.id}`),
  letter.problem && element("p", { class: "bad" }, letter.problem),
]), "No mail waits."), saved.mail.some(letter => letter.status === "parked") && element("p", { class: "note" }, "To deliver a parked message again: ", element("code", {}, "python -m zmqcluster mail --retry ID")))

const alarms = (saved, when) => section("alarms", "Alarms", first(saved.alarms, saved.alarms_count), entries(saved.alarms.map(alarm => [
  element("p", {}, element("code", {}, alarm.name), ` ${when(alarm.due_ms)}`, alarm.every_ms && `, then every ${duration(alarm.every_ms)}`,
    alarm.failures > 0 && element("span", { class: "bad" }, ` after ${count(alarm.failures, "failed attempt")}`)),
]), "No alarm is set."))

const crash = (last, when) => section("crash", "Last crash", last ? `${when(last.clock_ms)} on ${last.node}` : "", !last ? faint("None that a running node remembers.")
  : element("details", {}, element("summary", { class: "bad" }, last.text.replace(/^crashed: /, "").split("\n")[0].slice(0, LINE_MAX)), element("pre", {}, last.detail || last.text)))

const section = (id, title, about, ...body) => element("section", { id }, element("h2", {}, title, " ", element("small", {}, about)), ...body)
const entries = (items, none) => items.length ? element("ul", { class: "entries" }, ...items.map(parts => element("li", {}, ...parts))) : faint(none)
const note = (...parts) => element("p", { class: "note" }, ...parts.filter(Boolean).flatMap(part => [" · ", part]).slice(1))
const status = text => element("span", { class: `status ${LEVELS[text] ?? "faint"}` }, text)
const faint = text => element("p", { class: "faint" }, text)
const first = (shown, total) => total > shown.length ? `the first ${shown.length} of ${total.toLocaleString("en")}` : ""
const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`
const size = bytes => bytes < 1000 ? `${bytes} B` : bytes < 1e6 ? `${(bytes / 1e3).toFixed(1)} kB` : `${(bytes / 1e6).toFixed(1)} MB`
const time = (ms, now_ms) => Math.abs(ms - now_ms) < 1000 ? "now" : ms < now_ms ? `${duration(now_ms - ms)} ago` : `in ${duration(ms - now_ms)}`

function duration(ms) {
  const [unit, each] = [["days", 86_400_000], ["h", 3_600_000], ["min", 60_000], ["s", 1000]].find(([, each]) => ms >= 2 * each) ?? ["s", 1000]
  return `${ms < 2000 ? ms / 1000 : Math.round(ms / each)} ${unit}`
}

function listing(heads, rows, none, kind) {
  const made = element("table", { class: kind })
  table(made, heads, rows, none)
  return made
}

const value = text => text.length <= LINE_MAX ? element("code", { class: "value" }, text)
  : element("details", { class: "value" }, element("summary", {}, element("code", {}, `${text.slice(0, LINE_MAX)} …`)), element("code", {}, text))
