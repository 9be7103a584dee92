"""Generates the figures of the manual and the README: ``python -m benchmarks page``.

`command.TABLES` names the function that measures each table. It returns Markdown, or raises if any row fails. The
README's figures and the chart are then read from the page, so that they cannot differ from it.
"""
