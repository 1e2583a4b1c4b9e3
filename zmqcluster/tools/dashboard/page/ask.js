// A request to the dashboard's server. One that fails has a `problem`, as the server's own refusals have.

const ANSWER_MS_MAX = 30_000 // a frozen server accepts the connection, and never answers
const REFUSED = "The dashboard's server has refused this page. If it was restarted, open the URL that it printed."

export async function ask(path) {
  try {
    const response = await fetch(path, { signal: AbortSignal.timeout(ANSWER_MS_MAX) })
    if (response.headers.get("content-type")?.startsWith("application/json")) return await response.json()
    return { problem: response.status === 403 ? REFUSED : `The dashboard's server has answered with the status ${response.status}.` }
  } catch {
    return { problem: "The dashboard's server does not answer. It may be frozen, or may have ended." }
  }
}
