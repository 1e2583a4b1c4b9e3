// The jobs and the mail of the whole cluster, at #jobs. It is read when it is opened or refreshed.

import { byId, element } from "./shared/element.js"
import { ask } from "./ask.js"
import { workerLink } from "./links.js"
import { HIDDEN, alarmEntry, commands, duration, entries, faint, first, jobEntry, letterEntry, note, section, status, time } from "./parts.js"

const overdueEntry = ({ job, alarm }, when) => job ? jobEntry(job, when) : alarm ? alarmEntry(alarm, when) : [element("p", { class: "bad" }, "Its state is corrupt.")]

// By status, those that need a person first: the title, the advice, and how an item is drawn.
const GROUPS = {
  failed: ["Failed jobs", "A retry repeats no finished step.", jobEntry],
  held: ["Held jobs", "If this release cannot run a job, roll it back, or accept the saved results. After KeyReused, accept skips the call and retry runs it.", jobEntry],
  "held mail": ["Held starts and messages", "This release cannot handle them, and later ones of their sender wait too. Deploy one that can, or cancel them.", letterEntry],
  parked: ["Parked mail", "It is not delivered until you retry it.", letterEntry],
  "overdue mail": ["Overdue starts and messages", "They have been due for over a minute. Open a worker to see whether it runs, and its last crash.", letterEntry],
  overdue: ["Overdue jobs and alarms", "They should have run over a minute ago. Open a worker to see whether it runs, and its last crash.", overdueEntry],
  suspected: ["Suspected jobs", "They were lost with their nodes again and again, and resume when nodes stay up.", jobEntry],
  retrying: ["Retrying jobs", "A step has failed, and is tried again.", jobEntry],
  suspended: ["Suspended jobs", "They wait for a signal, a limit, or another job.", jobEntry],
  "queued mail": ["Queued starts and messages", "They are due, and their workers have not taken them yet.", letterEntry],
  "delayed mail": ["Delayed starts and messages", "They are not due yet.", letterEntry],
}
const UNHOSTED = "No node runs this kind. Start its Workers on one: python -m zmqcluster node NAME --app MODULE:WORKERS"

let asked = 0 // an answer to an earlier request is dropped

export async function showJobs() {
  const number = ++asked
  byId("open-work").hidden = location.hash !== "#jobs"
  if (byId("open-work").hidden) return
  byId("work-body").replaceChildren(faint("Loading …"))
  const found = await ask("jobs")
  if (number === asked) byId("work-body").replaceChildren(...(found.problem ? [element("p", { class: "bad lead" }, found.problem)] : draw(found)))
}

function draw({ kinds, clock_ms }) {
  const known = kinds.filter(each => !each.problem), when = ms => time(ms, clock_ms)
  const groups = Object.keys(GROUPS).flatMap(status => known.filter(each => each.groups[status]).map(each => group(each, status, when)))
  const hidden = new Set(known.filter(each => each.is_hosted && each.hidden_by && Object.keys(each.groups).length).map(each => HIDDEN[each.hidden_by]))
  return [
    element("div", { class: "lead" },
      ...kinds.filter(each => each.problem).map(each => element("p", { class: "bad" }, `Unknown for ${each.kind || "other kinds"}: ${each.problem}`)),
      !groups.length && known.length === kinds.length && element("p", {}, "Nothing has failed, and nothing waits."),
      groups.length > 0 && element("p", { class: "note" }, "Run the commands with the settings of your nodes, or add --store."),
      ...[...hidden].map(text => element("p", { class: "note" }, text))),
    ...groups,
    ...known.filter(each => each.limit).map(each => holders(each.limit, when)),
    element("footer", { class: "faint" }, `Read at ${new Date(clock_ms).toLocaleTimeString()}`),
  ]
}

const holders = (limit, when) => section(null, `Holders of the limit ${limit.name}`, first(limit.items, limit.holders),
  note(status(limit.status), limit.settings, `backlog of ${limit.backlog.toLocaleString("en")}`), commands(limit.commands),
  entries(limit.items.map(({ kind, key, step, group, since_ms, job }) => [
    workerLink(kind, key, `${kind}/${key}`), " ", ...(job ? jobEntry(job, when) : [faint("Its job has ended.")]),
    note(`permit for ${step ? `step “${step}”` : "the whole job"}`, group && `group “${group}”`, `granted ${when(since_ms)}`),
  ]), "No job has a permit."))

function group({ kind, groups, age_s, lower_bounds, is_hosted }, status, when) {
  const { count, items, commands: forAll } = groups[status], [title, advice, entry] = GROUPS[status]
  const about = [count > items.length && `the first ${items.length} are shown`, age_s > 5 && `counted ${duration(1000 * age_s)} ago`]
  return section(null, `${title} of ${kind}: ${lower_bounds?.includes(status) ? "at least " : ""}${count.toLocaleString("en")}`, about.filter(Boolean).join(", "),
    is_hosted ? element("p", { class: "note" }, advice) : element("p", { class: "look" }, UNHOSTED), commands(forAll),
    entries(items.map(each => [is_hosted ? workerLink(kind, each.key, each.key) : element("span", {}, each.key), " ", ...entry(each, when)]), "They have just moved on."))
}
