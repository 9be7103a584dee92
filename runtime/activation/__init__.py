"""The actors that run on this node: their classes, mailboxes and turns.

Read in this order: `envelope`, `mailbox`, `cell`, `runner`, `outcomes`, `host`, `kinds`, `ownership`, `lease`.
"""
