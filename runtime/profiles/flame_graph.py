"""Draws sampled stacks as one page, which loads nothing and has no source text."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from html import escape

from .attribution import SampledStack

NARROWEST = 0.001
"""A bar with a smaller part of all the time is left out."""

_HEAD = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy"
      content="default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; img-src data:">
<link rel="icon" href="data:,">
<title>ringcast profile</title>
<style>
body { margin: 1rem; font: 14px system-ui, sans-serif; }
.call { min-width: 0; }
.inner { display: flex; }
.zoomed { width: 100% !important; }
.inner:has(> .zoomed) > :not(.zoomed) { display: none; }
button, .legend span { border: 0; box-shadow: inset 0 0 0 1px white; color: black; background: #cfd6de; font: inherit; }
button { display: block; width: 100%; padding: 3px 0; text-indent: 4px; text-align: left; cursor: pointer; }
button { overflow: hidden; white-space: nowrap; text-overflow: ellipsis; }
.legend span { padding: 3px 6px; }
.call > .application, .legend .application { background: #ffb570; }
.call > .library, .legend .library { background: #f3e08a; }
.call > .python, .legend .python { background: #b9ddb2; }
.call > .ringcast, .legend .ringcast { background: #a9cdf2; }
</style>
<h1>Where the processor time goes</h1>
<p>A bar's width is its share of the time, and the bars below it are what it calls. Click one to widen it.</p>
<p class="legend"><span class="application">Your code</span> <span class="library">Libraries</span>
<span class="python">Python</span> <span class="ringcast">ringcast</span></p>
"""

_SCRIPT = """
<script>
document.addEventListener("click", (event) => {
  if (!event.target.matches("button")) return;
  for (const call of document.querySelectorAll(".zoomed")) call.classList.remove("zoomed");
  for (let call = event.target.closest(".call"); call; call = call.parentElement.closest(".call")) {
    call.classList.add("zoomed");
  }
});
</script>
</html>
"""


@dataclass(slots=True)
class _Call:
    seconds: float = 0.0
    inner: dict[tuple[str, str], _Call] = field(default_factory=dict[tuple[str, str], "_Call"])


def flame_graph(stacks: Iterable[tuple[str, SampledStack]]) -> str:
    """Return the page for some stacks, each with the title of its node."""
    root = _Call()
    for node, stack in stacks:
        call = root
        call.seconds += stack["seconds"]
        for text, origin in [(node, ""), (f"{stack['kind']}: {stack['name']}", ""), *stack["frames"]]:
            call = call.inner.setdefault((text, origin), _Call())
            call.seconds += stack["seconds"]
    total = root.seconds or 1.0
    return _HEAD + "".join(_bars("All nodes", "", root, total, total)) + _SCRIPT


def _bars(text: str, origin: str, call: _Call, outer_seconds: float, total: float) -> Iterator[str]:
    title = f"{text}: {call.seconds:.2f} s, {call.seconds / total:.1%}"
    yield f'<div class="call" style="width: {call.seconds / outer_seconds:.2%}">'
    yield f'<button class="{escape(origin)}" title="{escape(title)}">{escape(text)}</button><div class="inner">'
    for (inner_text, inner_origin), inner in sorted(call.inner.items(), key=lambda item: -item[1].seconds):
        if inner.seconds >= NARROWEST * total:
            yield from _bars(inner_text, inner_origin, inner, call.seconds, total)
    yield "</div></div>\n"
