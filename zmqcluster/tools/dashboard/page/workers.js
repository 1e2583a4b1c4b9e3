// Dots for the workers of nodes that report only a count. A worker that one node loses and another gets is the
// same dot, so the user sees the workers move.

const DOTS_MAX = 150

export class Workers {
  #nodes = [] // the node of each dot

  // Returns the nodes of each dot, for the picture, and how many workers a dot stands for.
  place(nodes) {
    const total = nodes.reduce((sum, node) => sum + node.workers, 0), each = roundUp(total / DOTS_MAX)
    const missing = new Map(nodes.map(node => [node.name, Math.round(node.workers / each)]))
    this.#nodes = this.#nodes.map(node => take(missing, node) ? node : null)
    for (const [node, count] of missing) for (let left = count; left > 0; left--) {
      const free = this.#nodes.indexOf(null)
      this.#nodes[free < 0 ? this.#nodes.length : free] = node
    }
    return { places: Object.fromEntries(this.#nodes.map((node, dot) => [`${dot + 1}`, node ? [node] : []])), each }
  }
}

function take(missing, node) {
  const count = missing.get(node) ?? 0
  if (count > 0) missing.set(node, count - 1)
  return count > 0
}

// 1, 2, 5, 10, 20, 50 ...
function roundUp(number) {
  if (number <= 1) return 1
  const ten = 10 ** Math.floor(Math.log10(number))
  return ten * [1, 2, 5, 10].find(step => step * ten >= number)
}
