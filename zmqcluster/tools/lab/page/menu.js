// Menus for what a user can do to the cluster. Each returns an action of the script, or null.

import { byId, element } from "./shared/element.js"

const KILL = ["crash", "Kill it", "kill -9"], RESUME = ["resume", "Resume it", "SIGCONT"]
const FAULTS = {
  up: [KILL, ["stall", "Freeze it", "SIGSTOP"], ["block", "Block its event loop", "a long computation"]],
  frozen: [RESUME, KILL],
  hangs: [RESUME, KILL],
  down: [["restart", "Restart it", ""]],
}

export async function askForFault({ name, state }, names, disc) {
  const others = names.filter(each => each !== name)
  const cut = state === "up" && others.length ? [["cut", "Cut it off from the others", ""]] : []
  const verb = await ask(`Node ${name}`, element("menu", {}, ...[...FAULTS[state], ...cut].map(([value, text, note]) =>
    element("li", {}, element("button", { value }, text, " ", element("small", {}, note))))), disc)
  if (!verb) return null
  return verb === "cut" ? { do: "cut", one: [name], other: others } : { do: verb, node: name }
}

export async function askForCut(names) {
  const boxes = names.map((name, index) => element("input", { type: "checkbox", value: name, checked: index * 2 >= names.length }))
  const button = element("button", { value: "cut", class: "next" }, "Cut")
  const update = () => (button.disabled = new Set(boxes.map(box => box.checked)).size < 2) // a side would be empty
  const done = await ask("Which nodes are on the other side?", element("div", {},
    element("fieldset", { onchange: update }, ...boxes.map(box => element("label", {}, box, " ", box.value))),
    button))
  const other = boxes.filter(box => box.checked).map(box => box.value), one = names.filter(name => !other.includes(name))
  return done ? [one, other] : null
}

// Open the menu, at a node if there is one; return the value of the button that closes it, or "".
function ask(title, content, disc) {
  const menu = byId("menu")
  menu.replaceChildren(element("form", { method: "dialog" }, element("h2", {}, title), content,
    element("button", { class: "cancel", value: "" }, "Cancel")))
  menu.returnValue = ""
  menu.onpointerdown = event => isOutside(event, menu.getBoundingClientRect()) && menu.close("")
  menu.showModal()
  placeAt(menu, disc)
  return new Promise(resolve => menu.addEventListener("close", () => resolve(menu.returnValue), { once: true }))
}

const isOutside = ({ clientX: x, clientY: y }, box) => x < box.left || x > box.right || y < box.top || y > box.bottom

function placeAt(menu, disc) {
  menu.style.margin = disc ? "0" : ""
  if (!disc) return
  const node = disc.getBoundingClientRect(), { width, height } = menu.getBoundingClientRect()
  menu.style.left = `${Math.max(8, Math.min(node.right + 8, innerWidth - width - 8))}px`
  menu.style.top = `${Math.max(8, Math.min(node.top, innerHeight - height - 8))}px`
}
