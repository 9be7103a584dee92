"""The actors that run on this node: their classes, mailboxes and turns.

An *activation* is one instance of an actor in memory, as in Orleans. It lives in a *cell*, together with its mailbox.
The *host* has all cells of a node. A *turn* is the handling of one message. A *keyed* actor is activated on demand, on
the node that owns its key; a *spawned* actor is started by a parent, and restarted by its supervisor.

* An *exclusive* turn runs alone. A *side turn* runs concurrently with others, and is a *reader* if exclusive turns must
  wait for it. Turns run in *runners*, which are tasks from the node's pool.
* The class of a call's reply target shows where the call came from: a client (`ClientReplyTarget`), an outbox or
  maintenance (`DeliveryAttempt`), or a workflow (`WorkflowReplyTarget`). A tell has no reply target.
* The *gate* has the time until which the node's lease lets it run turns. A cell is *paused* while the node may not run
  it yet, and *fenced* once the node was declared lost. It is *sound* while its actor exists and no other activation can
  have replaced it.
* A *pinned* key stays with its former owner, where its actor *lingers* to finish long work. A *feed* is a stream
  without a real time limit.

`runtime.flow` explains credit, accounts and jobs, and `runtime.links` explains sealed values.

Each layer imports only those below it, and a contract in .ci/layers.toml keeps it so. The exceptions are annotations:
the parts of a cell or a host are handed their owner, and name its type.

Start with `host` and `cell`. runtime/README.md follows one message through the layers.
"""
