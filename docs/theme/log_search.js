// Sphinx finds only pages that have all words of a query, so a pasted log line, with its time and ids, finds nothing.
// This looks for an event's heading inside the query instead, and links to it above the other results.
addEventListener("load", () => {
  const PAGE = "reference/log-events";
  const results = document.getElementById("search-results");
  const query = new URLSearchParams(location.search).get("q");
  if (!results || !query) return;

  // Log formats quote and escape punctuation in different ways, so only the words are compared.
  const words = text => ` ${(text.toLowerCase().match(/\w+/g) ?? []).join(" ")} `;
  const line = words(query);
  const isInLine = title => title.split("…").every(part => !/\w/.test(part) || line.includes(words(part)));

  const { alltitles, docnames } = Search._index;
  const matches = Object.entries(alltitles)
    .map(([title, places]) => ({ title, anchor: places.find(([page]) => docnames[page] === PAGE)?.[1] }))
    .filter(({ title, anchor }) => anchor && title.includes(" ") && isInLine(title)) // "view" is in too many queries
    .sort((one, other) => other.title.length - one.title.length);
  for (const { title, anchor } of matches) {
    const link = Object.assign(document.createElement("a"), { href: `${PAGE}.html#${anchor}`, textContent: title });
    const paragraph = Object.assign(document.createElement("p"), { className: "log-event" });
    paragraph.append("Log event: ", link);
    results.before(paragraph);
  }
});
