// The stream of Views, and whether the last one is still current. A hidden page closes its stream, so no node is polled.
//
// Ages are taken from the wall clock, because a browser's own clock and its timers stop while the computer sleeps.

const LATE_MS = 5000 // a View is old after this long, and a stream without one is opened again
const CHECK_MS = 1000

// `onLate` is called about once a second while the figures are old, with their age; null before the first View.
export function follow(onView, onLate) {
  let stream = null, streamMs = 0, viewMs = null, lastClock = null

  // The server ends each stream after a while, and the browser reconnects automatically.
  function reopen() {
    stream?.close()
    streamMs = Date.now()
    stream = document.hidden ? null : new EventSource("live")
    if (stream) stream.onmessage = message => receive(JSON.parse(message.data))
  }

  function receive(view) {
    if (isLate(streamMs)) return check() // it may have waited in the browser while the page was frozen
    if (view.clock_ms === lastClock) return // each stream begins with the server's last View
    lastClock = view.clock_ms
    streamMs = viewMs = Date.now()
    onView(view)
  }

  function check() {
    if (document.hidden) return
    if (isLate(viewMs ?? streamMs)) onLate(viewMs && Date.now() - viewMs)
    if (isLate(streamMs)) reopen()
  }

  document.addEventListener("visibilitychange", () => {
    reopen()
    check()
  })
  setInterval(check, CHECK_MS)
  reopen()
}

const isLate = since_ms => Math.abs(Date.now() - since_ms) >= LATE_MS
