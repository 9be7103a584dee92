"""`ApplicationPools`: what a node keeps about the application's connection pools from one turn to the next."""

from ..backpressure.pool_queue import PoolQueues


class ApplicationPools:
    """The state that the transactions of one node share.

    Attributes:
        queues: Where stored work waits for a connection.
        time_limits: The server's ``transaction_timeout`` in seconds, as last seen by each handler, under the names of
            its class and method. Reading it in every transaction would cost a round trip.
    """

    def __init__(self) -> None:
        self.queues = PoolQueues()
        self.time_limits: dict[tuple[str, str], float] = {}
