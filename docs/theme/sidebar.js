// With a group open, the sidebar can be longer than the window, so scroll it to the current page.
addEventListener("DOMContentLoaded", () => {
  const sidebar = document.querySelector(".sidebar-scroll");
  const entry = sidebar?.querySelector(".current-page");
  if (!entry) return;
  const offset = entry.getBoundingClientRect().top - sidebar.getBoundingClientRect().top;
  sidebar.scrollBy({ top: offset - sidebar.clientHeight / 2, behavior: "instant" });
});
