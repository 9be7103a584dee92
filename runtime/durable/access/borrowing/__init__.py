"""One member's SQLite file serves the members that have no store.

The *lender* passes each request on to its own store, so rows, fencing and the file's format are those of SQLite. To a
*borrower* it is a database server: a write without an answer has an unknown outcome, and the lender's absence is an
outage. A store on a server is never lent, so a node whose ``RINGCAST_STORE`` was forgotten still gets an error.
"""
