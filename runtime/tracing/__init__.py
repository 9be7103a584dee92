"""OpenTelemetry spans for calls and turns.

A node with tracing sets a `Tracer` as the hook that `activation.tracer` describes. Other nodes never import it.

These operations have a span, with this name, kind and parent:

* An ask or a stream: `shop.Cart/add`, CLIENT. Parent: the current span.
* Its handler: `shop.Cart/add`, SERVER. Parent: the ask.
* A tell: `send shop.Cart/add`, PRODUCER. Parent: the current span.
* Its handler: `process shop.Cart/add`, CONSUMER. Parent: none; links to the tell.
* The handler of a sent message: `process shop.Cart/add`, CONSUMER. Parent: none; links to the span that sent it.
* Loading durable state: `load shop.Account`, INTERNAL. Parent: the call that activates the actor.
* Saving it: `save shop.Account`, INTERNAL. Parent: the handler.
* Each tick of a timer or reminder: `shop.Cart/expire`, INTERNAL. Parent: none; links to the span that set it.
* A restart, or an `on_start` hook: `shop.Cart/on_start`, INTERNAL. Parent: none; links to the failed turn or the
  waiting call.

A span has these attributes:

* `rpc.system.name`, `rpc.method`: `ringcast`, `shop.Cart/add`.
* `server.address`, `server.port`: the node that owns the actor.
* `messaging.system`, `messaging.operation.type`: for tells: `ringcast`, and `send` or `process`.
* `error.type`: the exception's class. A cancelled call or turn has `ringcast.cancelled` instead.
* `ringcast.node`: the node that recorded the span.
* `ringcast.queue_seconds`: how long the message waited on the owner's node.
* `ringcast.actor.key`: only with `NodeConfig(trace_keys=True)`, because keys often identify people.

A handler's span includes the middleware, and ends before the state is saved. An exception raised by the handler is
recorded with its message and traceback. A `CallError` adds the event `ringcast.call_error`, with the attributes
`ringcast.certainty` and `ringcast.place`. When a node fails, its callers' spans end with that event, and any spans that
the node had not yet exported are lost.

Each message carries the W3C `traceparent`, `baggage` and `tracestate` in one field of up to 1,024 characters, and parts
that do not fit are omitted. Links are kept in memory, so they are lost when an actor moves. The store's statements are
traced only within an existing span, so an idle node's polling makes no traces.
"""
