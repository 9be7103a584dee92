"""`Node`: puts the layers of the runtime together, starts them, and stops them in order.

An *instance* is one life of a node, from before it joins until it has left. Its *parts* are the *core*, which runs
actors, and the *services* on top of that. A node is *fenced* when it may have been declared lost: it stops its actors,
and the same instance joins again as a new incarnation.

Read these first:

* `node` is the public class, and `instance` starts and stops its parts.
* `core` builds the core, and `assembly` adds the services. `services` tells those of the node's life.
* `cluster_events` passes views and fences to the parts, and `handover` has the steps of leaving.

Options:

* `options` combines arguments with the environment. `option_values`, `store_option`, `labels` and
  `config_variable` check single options. `misspelt_variables` and `start_checks` refuse what cannot be honoured.
* `hosting`, `features` and `row_use` derive what the node hosts and announces, and whether its store decides who
  serves. `renewal` derives the options of the next instance, and `project_nodes` its generated secret.
* `default_store` is the store of a node that names none. `project_store` and `project_index` find that of a project.
* `providers` opens the values of ``provide=``.

Operators:

* `control` serves the connections of commands. `node_requests`, `actor_requests`, `restart` and `actor_stop` carry
  them out.
  `host_lists` shortens the answer to ``status``.
* `http_port` serves probes, metrics and the dashboard.

The process:

* `watchdog` detects a blocked event loop, with `cpu_limit`. `gil_sharing` keeps a busy one from starving other threads.
* `stop_signals` handles signals during the start, and `signal_trap` in `Node.serve_forever`.
* `pending_work` logs what a leaving node waits for.

Other entry points:

* `executor`, `http_gateway` and `store_init` have the public `Executor`, `gateway` and `init_store`.
* `sql_arguments` validates the messages of the SQL function ``ringcast_send``.
"""
