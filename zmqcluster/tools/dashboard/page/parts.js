// What the page of a worker and the page of jobs are made of.

import { element } from "./shared/element.js"
import { workerLink } from "./links.js"

export const LINE_MAX = 240 // characters of a collapsed value
export const HIDDEN = {
  setting: "Values and error texts are hidden. To show them, start the nodes with ZMQCLUSTER_INSPECT_VALUES=yes.",
  format_status: "Values are hidden, because this class overrides format_status.",
}
const LEVELS = { parked: "bad", failed: "bad", held: "bad", retrying: "look", waiting: "look", interrupted: "look", running: "good", done: "good", stalled: "bad", paused: "look", active: "good" }

export const jobEntry = (job, when) => [
  element("p", {}, status(job.status === "waiting" ? "held" : job.status), " "),
  value(`${job.name}(${job.arguments ?? "…"})`),
  note(job.step && `step “${job.step}” has failed ${count(job.tries, "time")}`, ...(job.signals ?? []).map(name => `waits for “${name}”`),
    ...(job.limits ?? []).map(name => `waits for the limit “${name}”`),
    job.status === "suspended" && !job.signals?.length && !job.limits?.length && "waits for another job",
    `started ${when(job.started_ms)}`, job.failed_ms && `failed ${when(job.failed_ms)}`, `attempt ${job.attempt}`, job.wake_ms && !(job.limits?.length && job.status === "suspended") && next(when(job.wake_ms), "resumes"), `id\u00a0${job.id}`),
  ...[job.problem, job.error].map(text => text && element("p", { class: "bad" }, text)),
  repairs(job.commands),
]

export const letterEntry = (letter, when) => [
  element("p", {}, status(letter.status === "waiting" ? "held" : letter.status), letter.is_undelivered ? " Undelivered: " : " "),
  value(`${letter.job?.name ?? letter.method}(${letter.arguments ?? "…"})`),
  note(letter.sender ? element("span", {}, letter.is_undelivered ? "returned by " : "from ", workerLink(letter.sender.kind, letter.sender.key, `${letter.sender.kind}/${letter.sender.key}`)) : "enqueued",
    `due ${when(letter.due_ms)}`, letter.attempts > 0 && count(letter.attempts, "attempt"), letter.retry_ms > 0 && next(when(letter.retry_ms), "is retried"), letter.job && `starts the job ${letter.job.id}`, `id\u00a0${letter.id}`),
  letter.problem && element("p", { class: "bad" }, letter.problem),
  repairs(letter.commands),
]

export const alarmEntry = (alarm, when) => [
  element("p", {}, element("code", {}, alarm.name), ` ${when(alarm.due_ms)}`, alarm.every_ms && `, then every ${duration(alarm.every_ms)}`,
    alarm.failures > 0 && element("span", { class: "bad" }, ` after ${count(alarm.failures, "failed attempt")}`),
    alarm.losses > 0 && element("span", { class: "bad" }, ` after ${count(alarm.losses, "attempt")} lost with the worker or its node`),
    alarm.first_due_ms < alarm.due_ms && `, first due ${when(alarm.first_due_ms)}`),
]

// A count may be some seconds old, and work may be late, so the time of its next attempt may have passed.
const next = (time, verb) => time.endsWith(" ago") ? `next attempt was due ${time}` : `${verb} ${time}`

const repairs = list => list?.length > 0 && element("details", { class: "repairs" }, element("summary", { class: "note" }, [...new Set(list.map(([label]) => label))].join(", ")), commands(list))

export const commands = list => element("div", { class: "commands" }, ...list.flatMap(([label, text]) => command(`Copy: ${label}`, text)))
const command = (label, text) => [element("button", { onclick: event => copy(event.target.nextSibling) }, label), element("code", {}, text)]

// navigator.clipboard would need HTTPS.
function copy(code) {
  getSelection().selectAllChildren(code)
  document.execCommand("copy")
}

export const section = (id, title, about, ...body) => element("section", { id }, element("h2", {}, title, " ", element("small", {}, about)), ...body)
export const entries = (items, none) => items.length ? element("ul", { class: "entries" }, ...items.map(parts => element("li", {}, ...parts))) : faint(none)
export const note = (...parts) => element("p", { class: "note" }, ...parts.filter(Boolean).flatMap(part => [" · ", part]).slice(1))
export const status = text => element("span", { class: `status ${LEVELS[text] ?? "faint"}` }, text)
export const faint = text => element("p", { class: "faint" }, text)
export const first = (shown, total) => total > shown.length ? `the first ${shown.length} of ${total.toLocaleString("en")}` : ""
export const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`
export const size = bytes => bytes < 1000 ? `${bytes} B` : bytes < 1e6 ? `${(bytes / 1e3).toFixed(1)} kB` : `${(bytes / 1e6).toFixed(1)} MB`
export const rate = perSecond => perSecond < 10 ? perSecond.toFixed(1) : Math.round(perSecond).toLocaleString("en")
export function amount({ per_s, bytes_per_s, running }) {
  if (!per_s) return running ? `${running.toLocaleString("en")} running` : "idle"
  return `${rate(per_s)}/s${bytes_per_s ? ` · ${size(Math.round(bytes_per_s))}/s` : ""}`
}
export const sentence = ({ level, what, more, link, command: text }) => element("li", { class: level, "data-key": what.replace(/[\d,]+/g, "") },
  element("span", {}, element("b", {}, what), ` ${more}`, link && " ", link && element("a", { href: link }, "Show them")),
  text ? element("span", { class: "commands" }, ...command("Copy", text)) : null)
export const time = (ms, now_ms) => Math.abs(ms - now_ms) < 1000 ? "now" : ms < now_ms ? `${duration(now_ms - ms)} ago` : `in ${duration(ms - now_ms)}`

export const age = ms => duration(1000 * Math.round(ms / 1000))

export function duration(ms) {
  const [unit, each] = [["days", 86_400_000], ["h", 3_600_000], ["min", 60_000], ["s", 1000]].find(([, each]) => ms >= 2 * each) ?? ["s", 1000]
  return `${ms < 2000 ? ms / 1000 : Math.round(ms / each)} ${unit}`
}

export const value = text => text.length <= LINE_MAX ? element("code", { class: "value" }, text)
  : element("details", { class: "value" }, element("summary", {}, element("code", {}, `${text.slice(0, LINE_MAX)} …`)), element("code", {}, text))
