// The part of the page about Buses and PubSubs: the picture, the busiest topics, and the findings.

import { byId, element } from "./shared/element.js"
import { showNode } from "./details.js"
import { drawFlows } from "./flows.js"
import { rate, sentence, size } from "./parts.js"
import { table, trend } from "./table.js"

const FINDINGS_SHOWN = 4 // the others are collapsed

export function showBus({ bus, names, sentences }) {
  byId("bus").hidden = !bus.flows.length
  const hasScopes = new Set([...bus.flows, ...bus.topics].map(each => each.scope)).size > 1
  drawFlows(byId("flows"), bus.flows, { hasScopes, nameOf: node => names[node] ?? node, onProgram: showNode })
  const atLeast = bus.is_partial ? "at least " : ""
  byId("flows-left-out").textContent = bus.flows_left_out ? `${atLeast}${bus.flows_left_out.toLocaleString("en")} more not drawn` : bus.is_partial ? "only the busiest topics" : ""
  byId("topics-left-out").textContent = bus.topics_count > bus.topics.length ? `of ${atLeast}${bus.topics_count.toLocaleString("en")}` : ""

  table(byId("topics"), ["topic", "last two minutes", "#msg/s", "#bytes/s"], bus.topics.map(topic => [
    element("span", { title: topic.name }, topic.name, hasScopes && element("small", {}, ` in ${topic.scope}`)),
    trend(topic.per_s_then), rate(topic.per_s), topic.bytes_per_s ? size(Math.round(topic.bytes_per_s)) : "–",
  ]), "Nothing was published.")

  const problems = bus.problems.filter(each => !sentences.some(said => said.more === each.more))
  const findings = [...problems, ...bus.notes.map(each => ({ ...each, level: "faint" }))].map(sentence)
  byId("findings").hidden = !findings.length
  byId("first-findings").replaceChildren(...findings.slice(0, FINDINGS_SHOWN))
  const more = byId("more-findings")
  more.hidden = findings.length <= FINDINGS_SHOWN
  more.querySelector("summary").textContent = `${findings.length - FINDINGS_SHOWN} more`
  more.querySelector("ul").replaceChildren(...findings.slice(FINDINGS_SHOWN))
}
