// A request to the dashboard's server. One that fails has a `problem`, as the server's own refusals have.

const ANSWER_MS_MAX = 30_000 // a frozen server accepts the connection, and never answers

export async function ask(path) {
  try {
    return await (await fetch(path, { signal: AbortSignal.timeout(ANSWER_MS_MAX) })).json()
  } catch (error) {
    return { problem: `Request failed: ${error.message}` }
  }
}
