// Small pictures of the same run with each program, side by side. One of them is the large picture.

import { byId, element } from "./shared/element.js"
import { Picture } from "./shared/picture.js"

export class Choices {
  keys = []
  #shown = new Map()

  constructor(onSelect) {
    this.onSelect = onSelect
  }

  add(programs) {
    for (const { key, title, choice } of programs) {
      const svg = element("svg", { viewBox: "-200 -185 400 380", "aria-hidden": "true" }), text = element("p", {})
      const button = element("button", { class: "choice", onclick: () => this.onSelect(key) },
        element("strong", {}, title), element("code", {}, choice), svg, text)
      this.keys.push(key)
      this.#shown.set(key, { title, button, text, picture: new Picture(svg) })
      byId("choices").append(button)
    }
  }

  titleOf = key => this.#shown.get(key).title

  select(selected) {
    for (const [key, { button }] of this.#shown) button.setAttribute("aria-pressed", key === selected)
  }

  wait() {
    for (const { button } of this.#shown.values()) button.classList.add("is-waiting")
  }

  show(key, frame) {
    const { button, text, picture } = this.#shown.get(key)
    button.classList.remove("is-waiting")
    picture.draw(frame)
    text.textContent = frame.sentences.workers
  }
}
