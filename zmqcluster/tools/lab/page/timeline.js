// Time of a run: a slider with a mark for each event, and playing.

import { byId, element } from "./shared/element.js"

const NEAR_MS = 350 // an event is near
const SLOW = 0.3, FAST = 3 // the default speed: slow near events

export class Timeline {
  at_ms = 0
  #events = []
  #frameRequest = null

  constructor(onMove) {
    this.onMove = onMove
    byId("at").addEventListener("input", () => {
      this.stop()
      this.moveTo(byId("at").valueAsNumber)
    })
    byId("play").addEventListener("click", () => (this.#frameRequest ? this.stop() : this.play(this.at_ms < this.until_ms ? this.at_ms : 0)))
  }

  begin(until_ms, story) {
    this.until_ms = until_ms
    const shown = story.filter(([, kind]) => kind !== "output")
    this.#events = shown.map(([at_ms]) => at_ms)
    byId("at").max = until_ms
    byId("marks").replaceChildren(...shown.map(([at_ms, kind]) => {
      const mark = element("i", { class: kind })
      mark.style.left = `${(100 * at_ms) / until_ms}%`
      return mark
    }))
  }

  moveTo(at_ms) {
    this.at_ms = Math.min(Math.floor(at_ms / 50) * 50, this.until_ms)
    byId("at").value = this.at_ms
    this.onMove(this.at_ms)
  }

  play(from_ms) {
    this.stop()
    let now_ms = from_ms, last = null
    const step = time => {
      now_ms += (time - (last ?? time)) * this.#speedAt(now_ms)
      last = time
      this.moveTo(now_ms)
      if (now_ms < this.until_ms) this.#frameRequest = requestAnimationFrame(step)
      else this.stop()
    }
    this.moveTo(from_ms)
    this.#setPlaying(requestAnimationFrame(step))
  }

  #speedAt(now_ms) {
    const isNear = this.#events.some(at_ms => at_ms - NEAR_MS < now_ms && now_ms < at_ms + NEAR_MS)
    return Number(byId("speed").value) || (isNear ? SLOW : FAST)
  }

  stop() {
    cancelAnimationFrame(this.#frameRequest)
    this.#setPlaying(null)
  }

  #setPlaying(request) {
    this.#frameRequest = request
    byId("play").textContent = request ? "❚❚" : "▶"
    byId("play").setAttribute("aria-label", request ? "Pause" : "Play")
  }
}
