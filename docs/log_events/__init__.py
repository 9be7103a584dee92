"""The reference of log events: `scan` finds them in the source, and `page` adds their explanations.

Each TOML file here is a section of the page. A table's name is an event's first clause, with `…` for each value that is
filled in at run time. It has a `meaning`, an `action`, and optionally a page of the manual to `see`. Every warning and
error needs a table. An info event needs one only if its text does not explain itself. `level` corrects the scan where
the code chooses the level at run time.
"""
