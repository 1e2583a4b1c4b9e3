// A run on the server. It reports its progress, and finally sends all frames: a line of JSON for each.

import { byId } from "./shared/element.js"

const QUICK_MS = 600 // a run that is done by then shows no progress
const START_MS = 3000 // simulated before the first frame

// Returns the answer. Throws an Error with the text to show, and an AbortError after signal.abort().
export async function runScript(script, signal, onProgress) {
  const response = await fetch("run", { method: "POST", body: JSON.stringify(script), signal })
  if (!response.ok) throw new Error(await response.text())
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader()
  let text = "", answer = null
  for (let part = await reader.read(); !part.done; part = await reader.read()) {
    const lines = (text + part.value).split("\n")
    text = lines.pop()
    for (const news of lines.map(JSON.parse)) news.frames ? (answer = news) : onProgress(news)
  }
  if (!answer) throw new Error("The server stopped before the run finished.")
  return answer
}

// The bar over the picture, with the line of the program that blocks the run.
export class Progress {
  #timer = null

  begin(title, until_ms) {
    this.end()
    this.total_ms = START_MS + until_ms
    byId("progress").querySelector("progress").max = this.total_ms
    this.title = title
    this.update({ done_ms: 0, at: "" })
    this.#timer = setTimeout(() => (byId("progress").hidden = false), QUICK_MS)
  }

  update({ done_ms, at }) {
    byId("progress").querySelector("progress").value = done_ms
    byId("far").textContent = done_ms ? `${this.title}: ${seconds(done_ms)} of ${seconds(this.total_ms)} simulated.` : `${this.title} starts …`
    byId("busy").textContent = at && `It blocks at ${at}, without await. The whole simulation is paused meanwhile.`
  }

  end() {
    clearTimeout(this.#timer)
    byId("progress").hidden = true
  }
}

const seconds = ms => `${(ms / 1000).toFixed(1)} s`
