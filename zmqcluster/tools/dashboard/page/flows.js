// Picture of a bus: the programs that send, the topics and services, and the programs that receive.
//
//   camera ━━━━━ camera.belt ━━━━━ analyser
//                30/s · 9.2 MB/s
//
// A program that sends and receives stands on both sides. A line is wider if it carries more, and dotted if it is idle.

import { element, update } from "./shared/element.js"
import { amount } from "./parts.js"

const FLOW_HEIGHT = 50, PROGRAM_HEIGHT = 30 // of a box and the gap below it, in pixels
const COLUMNS = { senders: [0, 21], flows: [34, 66], receivers: [79, 100] } // left and right edge, in percent
const NARROW_COLUMNS = { senders: [0, 22], flows: [28, 72], receivers: [78, 100] }
const NARROW = 560 // pixels
const SPLITTABLE = /^[ -~\p{Script=Latin}\p{Script=Greek}\p{Script=Cyrillic}\p{Script=Han}]*$/u
const LINE_MIN = 1.5, LINE_MAX = 9

let chosen = null // the key of the box that is pointed at: only its lines are in full colour

export function drawFlows(target, flows, options) {
  const { hasScopes, nameOf, onProgram } = options
  const columns = target.clientWidth < NARROW ? NARROW_COLUMNS : COLUMNS
  const sides = ["senders", "receivers"].map(side => [side, [...new Set(flows.flatMap(flow => Object.keys(flow[side])))].sort()])
  const height = Math.max(flows.length * FLOW_HEIGHT, ...sides.map(([, names]) => names.length * PROGRAM_HEIGHT))
  const middle = flow => (flows.indexOf(flow) + 0.5) * height / flows.length
  const lines = [], boxes = []

  function addBox(name, attributes, children, key, column, y) {
    const made = element(name, { ...attributes, "data-key": key, onpointerenter: () => choose(key), onkeyup: () => choose(key),
      onkeydown: () => choose(null) }, ...children) // after a key, the focus may be about to leave
    const [left, right] = columns[column]
    Object.assign(made.style, { left: `${left}%`, width: `${right - left}%`, top: `${y}px` })
    boxes.push(made)
  }

  function choose(key) {
    chosen = key
    drawFlows(target, flows, options)
  }

  function dimAllBut(key) {
    const own = new Set(lines.filter(line => line.program === key || line.flow === key).map(line => line.flow))
    const side = lines.find(line => line.program === key)?.side
    const lit = lines.filter(line => own.has(line.flow) && (line.side !== side || line.program === key))
    const keys = new Set(lit.flatMap(line => [line.program, line.flow]))
    for (const line of lines) line.path.classList.toggle("dim", lit.length > 0 && !lit.includes(line))
    for (const box of boxes) box.classList.toggle("dim", lit.length > 0 && !keys.has(box.dataset.key))
  }

  for (const flow of flows) {
    const title = `${flow.kind} ${flow.name} in ${flow.scope}: ${amount(flow)}`
    addBox("div", { class: `flow ${flow.kind} ${flow.troubled.length ? "look" : "good"}`, title, tabindex: 0 }, [
      element("b", {}, ...ends(flow.name), flow.others > 0 && element("small", {}, ` +${flow.others.toLocaleString("en")} more`)),
      element("small", {}, amount(flow), hasScopes ? ` · ${flow.scope}` : flow.kind === "service" && " · service")], keyOf(flow), "flows", middle(flow))
  }
  for (const [side, names] of sides) {
    const flowsOf = name => flows.filter(flow => Object.hasOwn(flow[side], name))
    const [from, to] = side === "senders" ? [columns.senders[1], columns.flows[0]] : [columns.receivers[0], columns.flows[1]]
    for (const { name, y } of spread(names.map(name => ({ name, y: mean(flowsOf(name).map(middle)) })), height)) {
      const program = `${side} ${name}`, bend = (from + to) / 2
      const isTroubled = flow => flow.troubled.includes(name)
      addBox("button", { class: `program ${side} ${flowsOf(name).some(isTroubled) ? "look" : ""}`, title: nameOf(name), onclick: () => onProgram(name) }, ends(nameOf(name)), program, side, y)
      for (const flow of flowsOf(name)) {
        const share = { per_s: flow[side][name], bytes_per_s: flow.per_s && flow.bytes_per_s * flow[side][name] / flow.per_s }
        const path = element("path", { class: `${isTroubled(flow) ? "look" : "good"} ${share.per_s || flow.running ? "" : "idle"}`, "stroke-width": widthOf(share),
          d: `M${from} ${y} C${bend} ${y} ${bend} ${middle(flow)} ${to} ${middle(flow)}` }, element("title", {}, `${nameOf(name)}: ${flow.running && !share.per_s ? `no new ${flow.kind === "service" ? "requests" : "messages"}` : amount({ per_s: share.per_s })}`))
        lines.push({ path, side, program, flow: keyOf(flow) })
      }
    }
  }
  dimAllBut(chosen)
  target.onpointerleave = () => choose(null)
  update(target, element("svg", { viewBox: `0 0 100 ${height}`, height, preserveAspectRatio: "none", onpointerenter: () => choose(null) },
    ...lines.map(line => line.path)), ...boxes)
}

// Moves the boxes apart until none overlap. Each run of touching boxes is centred on the places that they want.
function spread(boxes, height) {
  const size = run => run.length * PROGRAM_HEIGHT
  const top = run => Math.max(0, Math.min(height - size(run), mean(run.map(box => box.y)) - size(run) / 2))
  const runs = []
  for (const box of boxes.sort((one, other) => one.y - other.y)) {
    let run = [box]
    while (runs.length && top(runs.at(-1)) + size(runs.at(-1)) > top(run)) run = [...runs.pop(), ...run]
    runs.push(run)
  }
  return runs.flatMap(run => run.map(({ name }, index) => ({ name, y: top(run) + (index + 0.5) * PROGRAM_HEIGHT })))
}

// A long name loses its middle, because similar names differ at the end. Two boxes would reorder the text of a script
// that runs from right to left, and break up joined letters, so such a name loses its end.
function ends(name) {
  if (!SPLITTABLE.test(name)) return [element("span", { dir: "auto" }, name)]
  return [[...name].slice(0, -3), [...name].slice(-3)].map(part => element("span", {}, part.join("")))
}

// Logarithmic: a camera sends a million times the bytes of a sensor.
const widthOf = ({ per_s, bytes_per_s }) => Math.max(LINE_MIN, Math.min(LINE_MAX, 1.4 * Math.log10(Math.max(per_s * 10, bytes_per_s / 10))))
const keyOf = ({ scope, kind, name }) => JSON.stringify([scope, kind, name])
const mean = numbers => numbers.reduce((one, other) => one + other) / numbers.length
