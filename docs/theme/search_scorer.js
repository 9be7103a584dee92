// Ranks search results. Long pages about internals contain almost every word, and would otherwise precede the guides.
var Scorer = {
  score([page, , , , score]) {
    if (/^docs\/(guides|operations)\//.test(page)) return score + 1;
    if (/^(docs\/internals\/|tests\/|benchmarks\/|\.ci\/|CHANGELOG|CONTRIBUTING)/.test(page)) return score / 2;
    if (page === "reference/log-events") return score / 2; // its many headings would precede the guides too
    return score;
  },

  // Sphinx's default weights, which a custom scorer must repeat.
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,
};
