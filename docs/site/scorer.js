// Ranking of search results. The weights are Sphinx's defaults, which a scorer has to repeat.
var Scorer = {
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,

  // The index, which names the tasks, ranks above a word in a heading (15), and below an exact API name or page title (16).
  score: ([page, , , , score]) => (page === "docs/index" ? Math.max(score, 15.5) : score),
};
