// DOM elements. Texts become text nodes, so that a name from the cluster is never markup.

const SVG = "http://www.w3.org/2000/svg"
const SVG_NAMES = new Set(["svg", "g", "circle", "ellipse", "line", "path", "polyline", "rect", "text", "title"])

// element("button", { class: "quiet", onclick: save }, "Save"): null and false leave an attribute or a child out.
export function element(name, attributes = {}, ...children) {
  const made = SVG_NAMES.has(name) ? document.createElementNS(SVG, name) : document.createElement(name)
  for (const [key, value] of Object.entries(attributes)) {
    if (key.startsWith("on")) made.addEventListener(key.slice(2), value)
    else if (value !== false && value != null) made.setAttribute(key, value)
  }
  made.append(...children.filter(child => child != null && child !== false))
  return made
}

export const byId = id => document.getElementById(id)
