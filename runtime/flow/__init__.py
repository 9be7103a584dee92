"""Flow control: backpressure, load shedding, and the errors and dead letters for refused messages.

* *Credit* is the number of further messages that an actor's mailbox accepts from another node. The sender spends one on
  each message and stops when it has none. The receiver returns it when the mailbox has room.
* A peer's queued messages are *charged* to its *account*, which limits the memory that they take (`in_flight`). A
  message's *weight* is that account and its bytes. A local message has none.
* *Sliced work* is a generator that yields the estimate of its cost. It runs in *slices*, between which the event loop
  serves others (`slices`).
* A `service` is a part of a node that hears of its views, its drain and its end.
"""
