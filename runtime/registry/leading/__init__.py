"""The parts of `Leader`, which decides when spawned actors start, move and end. No I/O and no clock.

`registry.leader` states the rules, and passes each event to one of these modules. Start with `pending_rows`, which
draws the phases of a row, and then read `lifecycle`.
"""
