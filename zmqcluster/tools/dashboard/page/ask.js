// A request to the dashboard's server. One that fails has a `problem`, as the server's own refusals have.

export async function ask(path) {
  try {
    return await (await fetch(path)).json()
  } catch (error) {
    return { problem: `Request failed: ${error.message}` }
  }
}
