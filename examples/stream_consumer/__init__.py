"""A consumer of a Redis stream, in which each event changes its key's durable actor exactly once.

    pip install redis
    redis-server &
    export REDIS_URL=redis://127.0.0.1:6379
    python -m examples.stream_consumer &
    for n in 1 2 3; do redis-cli xadd readings:0 '*' key pump value $n; done

It prints ``pump: [1, 2, 3]``. Start it several times, and kill any of the processes while you add readings. The others
take over, as long as they are a majority. The states are in ``meters.db``, in the current folder.

The actors are in meters.py. kafka_log.py can replace redis_log.py. docs/guides/streams.md explains all three.

To keep slow or failing keys from delaying others, replace `_deliver` with a ``context.send`` for each event, inside the
turn that saves the offset. Remove the meters' comparison of offsets, which would drop a retried dead letter. A replay
then counts again.

For time windows, a reminder alone splits a window when the reader lags. Save the event time with the reader's offset,
and close only the windows that end before it.
"""
