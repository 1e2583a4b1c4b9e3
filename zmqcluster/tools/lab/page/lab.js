// The partition lab. What the user does becomes a line of a script; the server runs the script and returns all frames.

import { byId, element } from "./shared/element.js"
import { Picture } from "./shared/picture.js"
import { Choices } from "./choices.js"
import { askForCut, askForFault } from "./menu.js"
import { Progress, runScript } from "./run.js"
import { Timeline } from "./timeline.js"

const AFTER_MS = 6000 // how long a run continues after the last action
const UNTIL_MS_MAX = 60_000
const FIRST_SCRIPT = { program: null, seed: 17, until_ms: AFTER_MS, actions: [] }

let script = FIRST_SCRIPT
let runs = {} // by program, the answers of the server for this script
let requests = new AbortController()
let frame = { nodes: [] } // the one that is shown
const picture = new Picture(byId("picture"), { onNode: offerFaults, onCut: (one, other) => act({ do: "cut", one, other }) })
const hint = element("line", { class: "hint", hidden: "", x1: -75, y1: -178, x2: 55, y2: 190 }) // the first thing to do
const timeline = new Timeline(show)
const choices = new Choices(program => change({ program }))
const progress = new Progress()

async function start() {
  byId("picture").append(hint)
  const { programs } = await (await fetch("programs")).json()
  FIRST_SCRIPT.program = programs[0].key
  choices.add(programs)
  if (programs.length === 1) offerOwnProgram(programs[0].title)
  byId("cut").addEventListener("click", async () => {
    const sides = await askForCut(frame.nodes.map(node => node.name))
    if (sides) act({ do: "cut", one: sides[0], other: sides[1] })
  })
  byId("heal").addEventListener("click", () => act({ do: "heal" }))
  byId("reset").addEventListener("click", () => change({ actions: [], until_ms: AFTER_MS }))
  byId("seed").addEventListener("change", () => change({ seed: byId("seed").valueAsNumber }))
  byId("again").addEventListener("click", run)
  byId("stop").addEventListener("click", () => {
    requests.abort()
    progress.end()
    showProblem("The run was stopped.", byId("busy").textContent)
  })
  byId("copy").addEventListener("click", copyTest)
  addEventListener("popstate", load)
  load()
}

function offerOwnProgram(title) {
  document.title = `${title} – partition lab`
  byId("intro").hidden = true
  byId("own").hidden = byId("again").hidden = false
  byId("own").textContent = `Each node runs ${title}, in virtual time. “Run again” reloads your code.`
}

// The script is in the address. The browser's Back therefore undoes an action, and a reload repeats the run.
function load() {
  try {
    script = { ...FIRST_SCRIPT, ...JSON.parse(decodeURIComponent(location.hash.slice(1)) || "{}") }
  } catch {
    script = FIRST_SCRIPT
  }
  if (!choices.keys.includes(script.program)) script.program = FIRST_SCRIPT.program
  run()
}

function change(changes) {
  const isNewProgram = changes.program && runs[changes.program]
  script = { ...script, ...changes }
  history.pushState(null, "", `#${encodeURIComponent(JSON.stringify(script))}`)
  if (isNewProgram) showRun()
  else run()
}

// What was done after the moment that is shown is undone.
function act(action) {
  const at_ms = timeline.at_ms
  if (at_ms === UNTIL_MS_MAX) return showProblem("That did not work.", "A run is limited to one minute. Reset it, or go back in time.")
  if (action.do === "cut") picture.draw({ ...frame, cuts: [...frame.cuts, [action.one, action.other]] }) // before the run is done
  const actions = [...script.actions.filter(each => each.at_ms <= at_ms), { at_ms, ...action }]
  change({ actions, until_ms: Math.min(at_ms + AFTER_MS, UNTIL_MS_MAX) })
}

async function run() {
  runs = {}
  requests.abort() // the user has done more before all runs were done
  requests = new AbortController()
  byId("seed").value = script.seed
  timeline.stop()
  byId("picture").classList.add("is-waiting")
  choices.wait()
  const { signal } = requests
  progress.begin(choices.titleOf(script.program), script.until_ms)
  await ask(script.program, signal)
  if (!signal.aborted) progress.end()
  for (const key of choices.keys) if (key !== script.program && !signal.aborted) await ask(key, signal)
}

async function ask(program, signal) {
  let answer
  try {
    answer = await runScript({ ...script, program }, signal, news => program === script.program && progress.update(news))
  } catch (error) {
    const text = error instanceof TypeError ? "The server is unreachable. Restart the lab, and open its new URL." : error.message
    return signal.aborted || showProblem("That did not work.", text)
  }
  if (answer.frames.length) runs[program] = answer
  if (program !== script.program) choices.show(program, frameAt(answer, timeline.at_ms))
  else if (answer.frames.length) showRun()
  else showFailure(answer)
}

function showRun() {
  const { story, test, until_ms, problem } = runs[script.program], last = script.actions.at(-1)
  document.body.classList.remove("has-no-run")
  byId("picture").classList.remove("is-waiting")
  byId("problem").textContent = problem
  byId("test").textContent = test
  fillStory(story)
  choices.select(script.program)
  byId("compared").hidden = choices.keys.length < 2 || !last
  byId("reset").hidden = !last
  byId("intro").hidden = last || choices.keys.length < 2
  hint.toggleAttribute("hidden", Boolean(last))
  timeline.begin(until_ms, story)
  if (last) timeline.play(last.at_ms)
  else timeline.moveTo(0)
}

// The program has ended before there was a cluster to see: only what it has printed is shown.
function showFailure({ story, problem }) {
  document.body.classList.add("has-no-run")
  byId("intro").hidden = true
  fillStory(story)
  showProblem(`${choices.titleOf(script.program)} does not run.`, problem)
}

function fillStory(story) {
  byId("story").replaceChildren(...story.map(([at_ms, kind, text]) => element("li", { class: kind, "data-at": at_ms },
    element("button", { onclick: () => timeline.moveTo(at_ms) }, element("time", {}, seconds(at_ms)), text))))
}

function show(at_ms) {
  frame = frameAt(runs[script.program], at_ms)
  picture.draw(frame)
  byId("workers").textContent = frame.sentences.workers
  byId("reason").textContent = frame.sentences.reason
  byId("names").textContent = frame.sentences.names
  byId("noun").textContent = frame.sentences.shards && frame.noun === "worker" ? "a worker or a shard" : `a ${frame.noun}`
  byId("shards").textContent = frame.sentences.shards
  byId("store").textContent = frame.sentences.store
  byId("heal").hidden = !frame.cuts.length
  byId("heal").className = "next"
  byId("clock").textContent = seconds(at_ms)
  showStory(at_ms)
  for (const key of choices.keys) if (runs[key]) choices.show(key, frameAt(runs[key], at_ms))
}

// Events that are yet to come are faint; the last one before is in sight.
function showStory(at_ms) {
  const list = byId("story"), events = [...list.children]
  for (const event of events) event.classList.toggle("later", event.dataset.at > at_ms)
  const last = events.findLast(event => event.dataset.at <= at_ms)
  if (last) list.scrollTop = last.offsetTop + last.offsetHeight - list.clientHeight
}

const frameAt = (run, at_ms) => run.frames.findLast(frame => frame.at_ms <= at_ms)
const seconds = ms => `${(ms / 1000).toFixed(1)} s`

async function offerFaults(name, disc) {
  timeline.stop()
  const { nodes } = frame
  const action = await askForFault(nodes.find(node => node.name === name), nodes.map(node => node.name), disc)
  if (action) act(action)
}

function showProblem(title, text) {
  byId("picture").classList.remove("is-waiting")
  byId("workers").textContent = title
  byId("reason").textContent = text
  byId("problem").textContent = ""
}

async function copyTest() {
  await navigator.clipboard.writeText(byId("test").textContent)
  byId("copy").textContent = "Copied"
  setTimeout(() => (byId("copy").textContent = "Copy"), 2000)
}

start()
