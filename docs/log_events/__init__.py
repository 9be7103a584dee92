"""The reference of log events: `scan` finds them in the source, and `page` adds their explanations.

Each TOML file here is a section of the page. A table's name is an event's first clause, with `…` for each value that is
filled in at run time. It has a `meaning`, an `action`, and optionally a page of the manual to `see`. Every warning and
error needs a table. An info event needs one only if its text does not explain itself. `level` corrects the scan where
the code chooses the level at run time.

A warning or an error also has a `cause`, which is one of `page.CAUSES`. If several apply, it is the usual one. An event
that fits none reports a fault of ringcast, which sees a wrong result, a loss or a leak, and carries on. Do the right
thing there, or refuse early. An event that reports something harmless has the level info.
"""
