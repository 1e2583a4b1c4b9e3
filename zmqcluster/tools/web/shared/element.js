// DOM elements. Texts become text nodes, so that a name from the cluster is never markup.

const SVG = "http://www.w3.org/2000/svg"
const SVG_NAMES = new Set(["svg", "g", "circle", "ellipse", "line", "path", "polyline", "rect", "text", "title"])
const handlerNames = new Set() // such as "onclick"

// element("button", { class: "quiet", onclick: save }, "Save"): null and false leave an attribute or a child out.
export function element(name, attributes = {}, ...children) {
  const made = SVG_NAMES.has(name) ? document.createElementNS(SVG, name) : document.createElement(name)
  for (const [key, value] of Object.entries(attributes)) {
    if (key.startsWith("on")) {
      made[key] = value
      handlerNames.add(key)
    } else if (value !== false && value != null) made.setAttribute(key, value)
  }
  made.append(...children.filter(child => child != null && child !== false))
  return made
}

export const byId = id => document.getElementById(id)

// As replaceChildren, but an element that is still wanted is changed in place, so that it keeps the focus, a click that
// has begun, a selection, and whether it is expanded. Siblings are told apart by `data-key`, or else by their order.
export function update(parent, ...children) {
  const unused = [...parent.childNodes]
  const nodes = children.map(child => {
    const wanted = typeof child === "string" ? new Text(child) : child
    const index = unused.findIndex(each => each.nodeName === wanted.nodeName && each.dataset?.key === wanted.dataset?.key)
    return index < 0 ? wanted : assimilate(unused.splice(index, 1)[0], wanted)
  })
  for (const node of unused) node.remove()
  nodes.forEach((node, index) => {
    if (parent.childNodes[index] !== node) parent.insertBefore(node, parent.childNodes[index] ?? null)
  })
}

function assimilate(shown, wanted) {
  if (shown instanceof Text) return changeText(shown, wanted.data)
  for (const name of new Set([...shown.getAttributeNames(), ...wanted.getAttributeNames()])) {
    const value = wanted.getAttribute(name)
    if (name === "open" || value === shown.getAttribute(name)) continue
    if (name === "style") shown.style.cssText = value ?? "" // the content security policy forbids the attribute
    else if (value === null) shown.removeAttribute(name)
    else shown.setAttribute(name, value)
  }
  for (const name of handlerNames) shown[name] = wanted[name]
  update(shown, ...wanted.childNodes)
  return shown
}

// Only the part that differs is replaced, so that a selection beside a changing number stays.
function changeText(node, text) {
  const old = node.data, shortest = Math.min(old.length, text.length)
  if (old === text) return node
  let start = 0, end = 0
  while (start < shortest && old[start] === text[start]) start++
  while (start + end < shortest && old.at(-1 - end) === text.at(-1 - end)) end++
  node.replaceData(start, old.length - start - end, text.slice(start, text.length - end))
  return node
}
