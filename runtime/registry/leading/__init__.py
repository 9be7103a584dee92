"""The parts of `Leader`, which decides when spawned actors start, move and end. No I/O and no clock.

`registry.leader` states the rules, and passes each event to one of these modules. In reading order:

* `pending_rows` draws the phases of a row, and has one record for each row that is changing.
* `lifecycle` moves a row through these phases. `start_orders` batches the orders to its host.
* `request_rules` says what each request does in each phase. `waiting_requests` holds those that have no reply yet.
* `review` checks the rows against each new view, and so restarts the actors of a lost node.
* `sweeps` spreads work on many rows over several iterations of the event loop.
"""
