// Picture of a cluster: its nodes on a circle, a line for each connection, and in each node a dot for each worker.
//
//   const picture = new Picture(svg, { onNode: (name, disc) => …, onCut: (one, other) => … })
//   picture.draw({
//     nodes: [{ name: "a", state: "up" }],              up, down, or a word for what is wrong with it
//     edges: [{ one: "a", other: "b", state: "up" }],   up, or half: only one of the two sees the other
//     workers: { w1: ["a"], w2: ["a", "b"] },           the nodes on which each runs
//     cuts: [[["a", "b"], ["c"]]],                      the two sides of each cut
//   })
//
// A worker that starts on another node flies there. One that runs twice has another colour, and one on a node that is not
// up is faint.

import { element } from "./element.js"

const RADIUS = 132 // of the circle on which the nodes lie
const NODE_RADIUS_MAX = 45
const NODE_SPACE = 10 // between a node and half of the way to the next: for its label
const DOT_RADIUS = 4.3
const DOT_SPACE_MAX = 7
const GOLDEN_ANGLE = Math.PI * (3 - Math.sqrt(5)) // dots placed by it fill a disc evenly: a sunflower
const CUT_BEYOND = 55 // how far a cut is drawn outside of the circle
const CLICK_MAX = 8 // a movement that is shorter is a click
const CUT_MIN = 40
const LABEL_MAX = 14

export class Picture {
  constructor(svg, { onNode, onCut } = {}) {
    this.svg = svg
    this.onNode = onNode
    this.onCut = onCut
    this.places = new Map() // by node, its centre
    this.nodes = new Map() // by name, its elements
    this.edges = new Map()
    this.dots = new Map() // by worker, its dots: { circle, node, slot }
    this.layers = Object.fromEntries(["edges", "cuts", "nodes", "dots", "labels"].map(name => [name, element("g")]))
    this.knife = element("line", { class: "knife", hidden: "" })
    svg.replaceChildren(...Object.values(this.layers), this.knife)
    svg.classList.add("picture")
    svg.classList.toggle("can-cut", Boolean(onCut))
    this.#listen()
  }

  draw(cluster) {
    if (cluster === this.drawn) return
    this.drawn = cluster
    const { nodes, edges, workers, cuts = [] } = cluster
    this.#placeNodes(nodes.map(node => node.name))
    nodes.forEach(node => this.#drawNode(node))
    this.#drawEdges(edges)
    this.layers.cuts.replaceChildren(...cuts.map(sides => this.#cutLine(sides)))
    this.#drawWorkers(workers, new Set(nodes.filter(node => node.state === "up").map(node => node.name)))
  }

  #placeNodes(names) {
    if (names.join(" ") === [...this.places.keys()].join(" ")) return
    this.places = new Map(names.map((name, index) => [name, placeOf(index, names.length)]))
    this.nodeRadius = names.length < 3 ? NODE_RADIUS_MAX : Math.min(NODE_RADIUS_MAX, RADIUS * Math.sin(Math.PI / names.length) - NODE_SPACE)
    for (const layer of Object.values(this.layers)) layer.replaceChildren()
    for (const drawn of [this.nodes, this.edges, this.dots]) drawn.clear()
  }

  #drawNode({ name, state }) {
    if (!this.nodes.has(name)) this.#addNode(name)
    const { disc, note } = this.nodes.get(name)
    disc.setAttribute("class", `node ${state}`)
    disc.setAttribute("aria-label", `node ${name}, ${state}`)
    note.textContent = state === "up" ? "" : state
  }

  #addNode(name) {
    const { x, y } = this.places.get(name)
    const isButton = Boolean(this.onNode)
    const disc = element("g", { transform: `translate(${x} ${y})`, "data-node": name, ...isButton && { tabindex: 0, role: "button",
      onkeydown: event => this.#onKey(event, name) } },
      element("circle", { r: this.nodeRadius }))
    const note = element("text", { class: "note", x, y: y + this.nodeRadius + 25 })
    this.layers.nodes.append(disc)
    this.layers.labels.append(element("text", { x, y: y + this.nodeRadius + 14 }, labelOf(name)), note)
    this.nodes.set(name, { disc, note })
  }

  // It returns nothing, because a handler that returns false cancels the key.
  #onKey(event, name) {
    if (event.key !== "Enter" && event.key !== " ") return
    event.preventDefault()
    this.onNode(name, this.nodes.get(name).disc)
  }

  #drawEdges(edges) {
    const states = new Map(edges.map(({ one, other, state }) => [`${one} ${other}`, state]))
    for (const key of states.keys()) if (!this.edges.has(key)) {
      const [from, to] = key.split(" ").map(name => this.places.get(name))
      this.edges.set(key, element("line", { x1: from.x, y1: from.y, x2: to.x, y2: to.y }))
      this.layers.edges.append(this.edges.get(key))
    }
    for (const [key, line] of this.edges) line.setAttribute("class", `edge ${states.get(key) ?? "none"}`)
  }

  // The line between two sides. There is none if the nodes of a side are no neighbours on the circle.
  #cutLine([one]) {
    const places = [...this.places]
    const gaps = places.flatMap(([name, place], index) => {
      const [next, nextPlace] = places[(index + 1) % places.length]
      return one.includes(name) === one.includes(next) ? [] : [{ x: (place.x + nextPlace.x) / 2, y: (place.y + nextPlace.y) / 2 }]
    })
    const line = element("line", { class: "cut" })
    if (places.length === 2) setLine(line, { x: -RADIUS, y: 0 }, { x: RADIUS, y: 0 }) // one node is above the other
    else if (gaps.length === 2) {
      const [from, to] = gaps, part = CUT_BEYOND / Math.hypot(to.x - from.x, to.y - from.y)
      const beyond = { x: (to.x - from.x) * part, y: (to.y - from.y) * part }
      setLine(line, { x: from.x - beyond.x, y: from.y - beyond.y }, { x: to.x + beyond.x, y: to.y + beyond.y })
    }
    return line
  }

  #drawWorkers(workers, up) {
    for (const [worker, dots] of this.dots) if (!workers[worker]) dots.forEach(hide)
    for (const [worker, nodes] of Object.entries(workers)) {
      if (!this.dots.has(worker)) this.dots.set(worker, [])
      const dots = this.dots.get(worker), isTwice = nodes.filter(node => up.has(node)).length > 1
      this.#assign(nodes, dots)
      for (const { node, circle } of dots) {
        if (node) circle.setAttribute("class", !up.has(node) ? "dot still" : isTwice ? "dot twice" : "dot")
      }
    }
    for (const name of this.places.keys()) this.#placeDots(name)
  }

  // A dot stays with its node. One whose node has no such worker any more goes to a node that has a new one.
  #assign(nodes, dots) {
    const free = dots.filter(dot => !nodes.includes(dot.node))
    for (const node of nodes) if (!dots.some(dot => dot.node === node)) {
      const dot = free.pop() ?? this.#addDot(dots)
      dot.node = node
      dot.slot = null
    }
    free.forEach(hide)
  }

  #addDot(dots) {
    const dot = { circle: element("circle", { r: DOT_RADIUS }), node: null, slot: null }
    this.layers.dots.append(dot.circle)
    dots.push(dot)
    return dot
  }

  // Each dot keeps its slot, so that nothing moves but what has changed.
  #placeDots(node) {
    const dots = [...this.dots.values()].flat().filter(dot => dot.node === node), taken = new Set(dots.map(dot => dot.slot))
    let slot = 0
    for (const dot of dots) if (dot.slot === null) {
      while (taken.has(slot)) slot++
      dot.slot = slot++
    }
    const last = Math.max(...dots.map(dot => dot.slot)), { x, y } = this.places.get(node)
    const space = Math.min(DOT_SPACE_MAX, (this.nodeRadius - DOT_RADIUS - 2) / Math.sqrt(last + 0.5))
    for (const { circle, slot } of dots) {
      const far = space * Math.sqrt(slot + 0.5), angle = slot * GOLDEN_ANGLE
      circle.style.transform = `translate(${x + far * Math.cos(angle)}px, ${y + far * Math.sin(angle)}px)`
    }
  }

  // A click on a node, or a line through the network. The line may begin on a node too.
  #listen() {
    const showKnife = (from, to) => {
      this.knife.toggleAttribute("hidden", !to)
      if (to) setLine(this.knife, from, to)
    }
    const point = event => new DOMPoint(event.clientX, event.clientY).matrixTransform(this.svg.getScreenCTM().inverse())
    let start = null, node = null
    this.svg.addEventListener("pointerdown", event => {
      start = point(event)
      node = event.target.closest("[data-node]")?.dataset.node
      this.svg.setPointerCapture(event.pointerId)
    })
    this.svg.addEventListener("pointermove", event => {
      if (start && this.onCut) showKnife(start, point(event))
    })
    this.svg.addEventListener("pointercancel", () => {
      start = null
      showKnife()
    })
    this.svg.addEventListener("pointerup", event => {
      if (!start) return
      const from = start, to = point(event), length = Math.hypot(to.x - from.x, to.y - from.y)
      start = null
      showKnife()
      if (length < CLICK_MAX && node) this.onNode?.(node, this.nodes.get(node).disc)
      else if (length > CUT_MIN) this.#cut(from, to)
    })
  }

  #cut(from, to) {
    const sides = [[], []]
    for (const [name, { x, y }] of this.places) {
      const isRight = (to.x - from.x) * (y - from.y) > (to.y - from.y) * (x - from.x) // of the line without ends
      sides[isRight ? 1 : 0].push(name)
    }
    if (sides[0].length && sides[1].length) this.onCut?.(...sides)
  }
}

// What fits below a node. A name with its host is one of several "shop@…": there the host tells which.
function labelOf(name) {
  const [first, host] = name.split("@")
  const text = host === undefined ? first : /^[\d[]/.test(host) ? host : host.split(".")[0]
  return text.length > LABEL_MAX ? `…${text.slice(1 - LABEL_MAX)}` : text
}

function placeOf(index, count) {
  if (count === 1) return { x: 0, y: 0 }
  const angle = (2 * Math.PI * index) / count - Math.PI / 2
  return { x: RADIUS * Math.cos(angle), y: RADIUS * Math.sin(angle) }
}

// The dot waits unseen where it was: its worker may start elsewhere, and then it flies from here.
function hide(dot) {
  dot.node = dot.slot = null
  dot.circle.setAttribute("class", "dot hidden")
}

function setLine(line, from, to) {
  for (const [key, value] of Object.entries({ x1: from.x, y1: from.y, x2: to.x, y2: to.y })) line.setAttribute(key, value)
}
