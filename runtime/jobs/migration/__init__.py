"""Moves jobs between the rows of earlier releases, one for each job, and the ledgers.

Start with `ledger_migration`. `downgrade` is the way back, and `ringcast.legacy.job_rows` decodes the rows.
"""
