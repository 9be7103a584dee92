"""What runs in the process of an isolated actor.

* `actor_main` runs the constructor, the hooks and the handlers.
* `process_context` implements their `Context`, with `holding` for `Context.enter` and `forwarded_log` for its log.
* `process_caller` sends the calls of their refs through the node.

Each start of an actor imports these modules, so they import little.
"""
