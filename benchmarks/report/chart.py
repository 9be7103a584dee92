"""Draws relative speeds as a bar chart in SVG."""

import math
from collections.abc import Mapping
from html import escape

WIDTH = 760
ROW_HEIGHT = 19
GROUP_GAP = 10
TOP = 66
NAMES_END = 375
BARS_START = 445
BARS_END = 710
FASTER = "#2a78b8"
SLOWER = "#c2571a"
INK = "#24292f"


def _text(x: float, y: float, text: str, anchor: str = "start", colour: str = INK) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" fill="{colour}">{escape(text)}</text>'


def _exponent(ratio: str) -> float:
    return math.log10(float(ratio.removesuffix("×").replace(",", "")))


def bars(groups: Mapping[str, Mapping[str, str]]) -> str:
    """Draw a bar from 1× to each ratio, on a logarithmic scale. Ratios are given by workload and alternative."""
    exponents = [_exponent(ratio) for group in groups.values() for ratio in group.values()]
    lowest = min(-1, *exponents)
    highest = max(1, *exponents)

    def position(exponent: float) -> float:
        return BARS_START + (exponent - lowest) / (highest - lowest) * (BARS_END - BARS_START)

    equal = position(0)
    bottom = TOP + len(exponents) * ROW_HEIGHT + len(groups) * GROUP_GAP
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {bottom + 28}" font-family="sans-serif" '
        'font-size="12">',
        # An image cannot know the colour of the page around it, so it brings its own background.
        '<rect width="100%" height="100%" rx="6" fill="#f6f8fa"/>',
        _text(WIDTH / 2, 24, "ringcast's speed relative to each alternative (logarithmic scale)", "middle"),
        _text(equal - 8, TOP - 10, "← ringcast is slower", "end", SLOWER),
        _text(equal + 8, TOP - 10, "ringcast is faster →", "start", FASTER),
    ]
    for exponent in range(math.ceil(lowest), math.floor(highest) + 1):
        x = position(exponent)
        parts.append(f'<path d="M{x:.1f} {TOP}V{bottom}" stroke="{INK}" opacity="{0.08 if exponent else 0.7}"/>')
        parts.append(_text(x, bottom + 16, f"{10**exponent:g}×", "middle"))

    y = TOP
    for workload, group in groups.items():
        parts.append(f'<path d="M14 {y}H{WIDTH - 14}" stroke="{INK}" opacity="0.15"/>')
        parts.append(_text(14, y + ROW_HEIGHT, workload))
        for alternative, ratio in group.items():
            y += ROW_HEIGHT
            end = position(_exponent(ratio))
            colour = SLOWER if end < equal else FASTER
            parts.append(_text(NAMES_END, y, alternative, "end"))
            parts.append(f'<path d="M{equal:.1f} {y - 4}H{end:.1f}" stroke="{colour}" stroke-width="13"/>')
            parts.append(_text(end - 5, y, ratio, "end") if end < equal else _text(end + 5, y, ratio))
        y += GROUP_GAP
    return "\n".join([*parts, "</svg>", ""])
