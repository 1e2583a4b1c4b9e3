// The page of one worker, at #worker?kind=…&key=…. It is read when it is opened or refreshed, and wakes no worker.

import { byId, element } from "./shared/element.js"
import { ask } from "./ask.js"
import { HIDDEN, LINE_MAX, alarmEntry, count, entries, faint, first, jobEntry, letterEntry, section, size, status, time, value } from "./parts.js"
import { table } from "./table.js"

let asked = 0 // an answer to an earlier request is dropped

export async function showWorker() {
  const query = new URLSearchParams(location.hash.startsWith("#worker?") ? location.hash.slice(8) : "")
  const kind = query.get("kind"), key = query.get("key"), page = byId("worker"), number = ++asked
  page.hidden = !(kind && key)
  byId("page").hidden = !page.hidden || location.hash === "#jobs"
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
    [jobs([...saved.failed_jobs ?? [], ...saved.jobs], saved.jobs_count, when), mail(saved, when), alarms(saved, when)],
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

const jobs = (shown, total, when) => section("jobs", "Jobs", first(shown, total), entries(shown.map(job => [
  ...jobEntry(job, when),
  job.steps.length > 0 && element("ol", { class: "steps" },
    job.steps_count > job.steps.length && element("li", { class: "faint" }, count(job.steps_count - job.steps.length, "earlier step")),
    ...job.steps.map(step => element("li", {}, status(step.status), " ", element("code", {}, step.name), " ",
      element("small", {}, `${when(step.at_ms)}${step.status === "done" ? ` · ${size(step.size_bytes)}` : ""}`), step.value != null && value(step.value)))),
]), "No unfinished job."))

const mail = (saved, when) => section("mail", "Mail", saved.has_more_mail ? `the first ${saved.mail.length}` : "", entries(saved.mail.map(letter => letterEntry(letter, when)), "No mail waits."))

const alarms = (saved, when) => section("alarms", "Alarms", first(saved.alarms, saved.alarms_count), entries(saved.alarms.map(alarm => alarmEntry(alarm, when)), "No alarm is set."))

const crash = (last, when) => section("crash", "Last crash", last ? `${when(last.clock_ms)} on ${last.node}` : "", !last ? faint("None that a running node remembers.")
  : element("details", {}, element("summary", { class: "bad" }, last.text.replace(/^crashed: /, "").split("\n")[0].slice(0, LINE_MAX)), element("pre", {}, last.detail || last.text)))

function listing(heads, rows, none, kind) {
  const made = element("table", { class: kind })
  table(made, heads, rows, none)
  return made
}
