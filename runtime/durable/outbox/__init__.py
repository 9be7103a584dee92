"""The transactional outbox, which makes the messages of `Context.send` take effect exactly once, and in order.

A message passes through these modules:

1. `outbox` saves it in the sender's row, with the turn that sends it. `message` has its stored form.
2. `dispatcher` delivers the saved messages of each `channel`, which is the queue from one sender to one target.
3. `relay` calls the target's node with a batch of them. `batches` has the values that are exchanged.
4. `receiver` answers that call, and lets the messages into the target's mailbox a few at a time.
5. `inbox` runs each at a durable target, and saves a receipt with its effect.

A *delivery* is one attempt to run a message, and is the reply target of its turn. A *receipt* is a durable target's
record of the last message from one channel, by which it drops repetitions.
"""
