"""Readers of the forms in which earlier releases stored their data.

Data that any release stored opens in every later one, so these readers stay. Each turns one old form into today's, is
called from one place, and has a set of data in `tests/released/`. No other source names a release before the last.

A reader imports nothing from above the layer that calls it, and so this module imports none of them.
"""
