"""Measure a node that has too much work: ``python -m benchmarks overload [PART] [ARGUMENTS]``."""

import importlib

PARTS = {
    "goodput": "overload.goodput",
    "backlog": "overload.backlog",
    "web": "overload.web",
    "nodes": "growth.overload",
}
"""For each part, the module whose `main` takes the rest of the command line."""


def main(arguments: list[str]) -> int:
    """Run one part, or all of them if there are no arguments. Arguments without a part are those of ``nodes``."""
    if arguments in (["-h"], ["--help"]):
        print(f"{__doc__}\n\nParts, each with its own --help: {' '.join(PARTS)}. The default is all of them.")
        return 0
    if not arguments:
        return max(main([name]) for name in PARTS)
    name, *rest = arguments if arguments[0] in PARTS else ["nodes", *arguments]
    return int(importlib.import_module(f"benchmarks.{PARTS[name]}").main(rest))
