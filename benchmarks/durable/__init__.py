"""Calls that are saved before their reply, beside the SQL that they replace and beside other durable systems."""
