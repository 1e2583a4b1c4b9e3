// Tables of the dashboard, and their sparklines.

import { element, update } from "./shared/element.js"

const WIDTH = 150, HEIGHT = 24, BAR = 3

// The prefix # marks the header of a numeric column, and - that of one that small screens hide. An empty table shows `none`.
export function table(target, heads, rows, none) {
  if (!rows.length) {
    update(target, element("caption", { class: "faint" }, none))
    return
  }
  const kind = index => ({ "#": "number", "-": "number less" })[heads[index][0]] ?? (index === 0 ? "name" : null)
  const cell = (name, value, index) => element(name, { class: kind(index) }, typeof value === "number" ? value.toLocaleString("en") : value)
  update(target,
    element("thead", {}, element("tr", {}, ...heads.map((head, index) => cell("th", head.replace(/^[#-]/, ""), index)))),
    element("tbody", {}, ...rows.map(row => element("tr", { "data-key": `row ${row[0].textContent ?? row[0]}` }, ...row.map((value, index) => cell("td", value, index))))))
}

export const shardsText = count => count ? count.toLocaleString("en") : "none"

// The values of the last two minutes, the newest at the right. `states` are a bar below.
export function trend(values, states = []) {
  const most = Math.max(1, ...values), step = WIDTH / 119, room = HEIGHT - BAR - 4
  const x = index => WIDTH - (Math.max(values.length, states.length) - 1 - index) * step
  const points = values.map((value, index) => `${x(index).toFixed(1)},${(room + 1 - (room * value) / most).toFixed(1)}`).join(" ")
  const bars = spans(states).map(({ state, from, to }) =>
    element("rect", { class: state, x: x(from) - step, width: (to - from) * step, y: HEIGHT - BAR, height: BAR }))
  return element("svg", { class: "trend", viewBox: `0 0 ${WIDTH} ${HEIGHT}`, "aria-hidden": "true" },
    element("line", { x1: 0, x2: WIDTH, y1: HEIGHT - BAR / 2, y2: HEIGHT - BAR / 2 }), element("polyline", { points }),
    points && element("path", { d: `M${x(0)},${room + 1} ${points} V${room + 1}` }), ...bars)
}

function spans(states) {
  const found = []
  states.forEach((state, index) => {
    if (found.at(-1)?.state === state) found.at(-1).to = index + 1
    else found.push({ state, from: index, to: index + 1 })
  })
  return found
}
