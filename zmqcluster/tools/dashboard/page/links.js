// Links to the pages of workers.

import { element } from "./shared/element.js"

let kinds = [] // of the Workers that the nodes run, each with the scope of its supervisor and the name of its class

export const setKinds = known => { kinds = known }

export const hasShards = () => kinds.some(kind => kind.in_use.some(Boolean))

export function workerLink(kind, key, text) {
  const href = `#worker?${new URLSearchParams({ kind, key })}`
  return element("a", { href, "data-key": href }, text)
}

// A child of the cluster supervisor `scope`. It stays text unless it is one of Workers, and no shard.
export function childLink(scope, id, text = id) {
  const found = kinds.find(each => each.scope === scope)
  return found && !id?.startsWith("zmqcluster.shard:") ? workerLink(found.kind, id, text) : text
}

// A text that may name a worker: by its class and key, as the label of its process does, or as KIND/KEY.
export function labelLink(label) {
  const found = kinds.flatMap(({ kind, server }) => [`${server} `, `${kind}/`].filter(start => label.startsWith(start)).map(start => [kind, label.slice(start.length)]))
  return found.length === 1 ? workerLink(...found[0], label) : label
}
