// The part of the page about Buses and PubSubs: the picture, the busiest topics, the services, the stored queues, the gaps, and the findings.

import { byId, element, update } from "./shared/element.js"
import { showNode } from "./details.js"
import { drawFlows } from "./flows.js"
import { age, duration, rate, sentence, size } from "./parts.js"
import { table, trend } from "./table.js"

const FINDINGS_SHOWN = 4 // the others are collapsed
const RECENT_MS = 3000 // the age of older traffic is shown

export function showBus({ bus, names, sentences, clock_ms }) {
  byId("bus").hidden = !bus.flows.length && !bus.stored_queues.length
  const hasScopes = new Set([...bus.flows, ...bus.topics, ...bus.stored_queues].map(each => each.scope)).size > 1
  drawFlows(byId("flows"), bus.flows, { hasScopes, nameOf: node => names[node] ?? node, onProgram: showNode })
  const atLeast = bus.is_partial ? "at least " : ""
  byId("flows-left-out").textContent = bus.flows_left_out ? `${atLeast}${bus.flows_left_out.toLocaleString("en")} more not drawn` : bus.is_partial ? "only the busiest topics" : ""
  byId("bus-age").textContent = clock_ms - bus.clock_ms > RECENT_MS ? `measured ${age(clock_ms - bus.clock_ms)} ago` : ""
  byId("topics-left-out").textContent = bus.topics_count > bus.topics.length ? `of ${atLeast}${bus.topics_count.toLocaleString("en")}` : ""

  const named = ({ name, scope }) => element("span", { title: name }, name, hasScopes && element("small", {}, ` in ${scope}`))
  table(byId("topics"), ["topic", "last two minutes", "#msg/s", "#bytes/s"], bus.topics.map(topic => [
    named(topic), trend(topic.per_s_then), rate(topic.per_s), topic.bytes_per_s ? size(Math.round(topic.bytes_per_s)) : "–",
  ]), "Nothing was published.")
  showTable("services", bus.services_count, ["service", "#mean", "-p99", "#running", "-waiting", "-failed", "#timeouts"], bus.services.map(each => [
    named(each), each.mean || "–", each.p99 || "–", marked(each.running ?? "–", each.is_hung), each.backlog, each.failed, marked(each.timeouts),
  ]))
  showTable("stored-queues", bus.stored_queues_count, ["queue", "#programs", "#waiting", "-delayed", "-running", "#failed", "-oldest"], bus.stored_queues.map(each => [
    element("div", {}, named(each), each.counted_ms != null && element("small", { class: "look" }, ` counted ${age(clock_ms - each.counted_ms)} ago`)),
    marked(each.programs, !each.programs), each.waiting, each.delayed || "–", each.running, marked(each.failed, each.failed !== "0"), each.oldest || "–",
  ]))
  showTable("gaps", bus.gaps_count, ["subscription", "program", "#lost", "-gaps", "#the last"], bus.gaps.map(each => [
    named(each), names[each.node] ?? each.node, lost(each), each.gaps_count, `${duration(each.age_s * 1000)} ago, ${each.cause}`,
  ]))

  const problems = bus.problems.filter(each => !sentences.some(said => said.more === each.more))
  const findings = [...problems, ...bus.notes.map(each => ({ ...each, level: "faint" }))].map(sentence)
  byId("findings").hidden = !findings.length
  update(byId("first-findings"), ...findings.slice(0, FINDINGS_SHOWN))
  const more = byId("more-findings")
  more.hidden = findings.length <= FINDINGS_SHOWN
  more.querySelector("summary").textContent = `${findings.length - FINDINGS_SHOWN} more`
  update(more.querySelector("ul"), ...findings.slice(FINDINGS_SHOWN))
}

// The section `id`, with the first rows of `count`. It is hidden without any.
function showTable(id, count, heads, rows) {
  const section = byId(id)
  section.hidden = !rows.length
  section.querySelector("h2 small").textContent = count > rows.length ? `${rows.length} of ${count.toLocaleString("en")}` : ""
  table(section.querySelector("table"), heads, rows, "")
}

const marked = (value, isMarked = value > 0) => element("span", { class: isMarked ? "look" : null }, value.toLocaleString("en"))
const lost = ({ lost, unknown_count }) => !unknown_count ? lost : lost ? `${lost.toLocaleString("en")} + unknown` : "unknown"
