"""What the task engines of two members exchange.

* `programs` sends the application's modules ahead of its tasks.
* `transfers` copies large values.
* `plain` converts orders and results for nodes that accept no pickles.
* `roster` knows the members and their resources.
* `channels` delivers all messages, in order and exactly once.
"""
