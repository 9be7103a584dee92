"""The promises of the manual that the swarm checks, by the name of their violation."""

from __future__ import annotations

from dataclasses import dataclass

PROMISES = {
    # calls
    "payload": "Arguments arrive as they were sent.",
    "wrong-reply": "A caller gets the reply to its own call.",
    "reply-without-run": "A reply comes from the handler.",
    "ran-twice": "An ask without a key, a tell and a stream run at most once.",
    "key-ran-twice": "A repeated ask with a key gets the first reply while the activation lasts.",
    "not-sent-ran": "After NOT_SENT the handler has not run, and will not.",
    "late": "A call ends by its timeout.",
    "early-timeout": "A timeout never fires early.",
    "node-stopped": "Only a node that leaves raises NodeStopped.",
    "live-actor-stopped": "ActorStopped means that the actor was stopped or could not start.",
    "cancelled-by-nobody": "A caller sees CancelledError only if it was cancelled.",
    "order": "One sender's messages to one actor start in order, unless the actor moves.",
    "tell-vanished": "A dropped tell is a dead letter, unless it was lost with a node.",
    "tell-detour": "Soon after an actor has moved, no fault of its former node delays or loses a tell.",
    "read-retries": "A read_only call is sent again after one node has died with it, and fails after the second.",
    "pool-uneven": "A pool's actor restarts on the node that has the fewest of them.",
    "pool-tell-lost": "A node's leave loses no tell to a per_node pool.",
    "turns-overlap": "A turn runs alone; read_only ones run only beside each other.",
    "turn-after-stop": "No handler starts after on_stop.",
    "carry": "A carried variable has its sender's value in the handler, also that of a sent message, and in a job.",
    "middleware": "Middleware runs once around each handler.",
    "trace": "A turn's span is in its caller's trace, or links to it. A trace that is not sampled gets no span.",
    "span-left-open": "Every span ends.",
    "stream": "A stream gives all its items in order, or raises.",
    "generator-left-open": "A stream that has ended has its generator closed.",
    # durable state
    "save-lost": "Changed state is saved before the reply is sent.",
    "saved-twice": "A turn is saved at most once.",
    "failure-saved": "A turn that raised or was refused leaves no change.",
    "reply-forgotten": "A durable actor answers a repeated background call with its first reply, in any activation.",
    "tell-without-save": "A durable turn's tells take effect only after its save.",
    "tell-after-save-lost": "Without a crash, a saved turn's tells take effect.",
    "reminder-count": "The turn of a saved reminder is saved exactly once.",
    "reminder-stopped": "A repeating reminder goes on after every fault.",
    "store-fence": "Only the latest activation saves, and no write is applied twice.",
    "stored-type": "A stored value whose type has changed is converted without loss, or refused and kept.",
    "collection": "Stored collections commit and roll back with the state, and a turn reads its own writes.",
    "sent-lost": "A sent message takes effect, without anybody calling its sender again.",
    "sent-too-often": "A sent message takes effect once, and not at all if its turn was not saved.",
    "sent-order": "Sent messages take effect in order, from one sender to one target.",
    "message-id": "A sent message and a step have an id of their own, which is the same in each try.",
    "tables-disagree": "A turn's rows, its state and its sent messages commit together or not at all.",
    "row-count": "A call, a sent message or a step writes its rows once, and a refused call writes none.",
    "enqueued-count": "What an application's transaction sends takes effect once if it commits, or else never.",
    "enqueued-order": "Messages to one target keep their order in a transaction, and between consecutive ones.",
    "job-limit": "No more runs have started and not ended than concurrency= allows, in all and in each group.",
    "job-follow-up": "Each @job succeeds, and only the attempt that is saved as its success enqueues a job.",
    "job-stuck": "Each queued run gets a slot, unless it is cancelled.",
    "money": "Transfers neither make nor destroy money.",
    "shared-commit": "Turns that share a commit give the replies and the state of the same calls one at a time.",
    "index": "An index agrees with the states as soon as a call has returned, and after every fault.",
    "epoch-falls": "context.epoch never falls, even if the actor's row was removed meanwhile.",
    "not-removed": "The rows of deleted, expired and erased actors leave the store, and so do receipts.",
    # resumable handlers
    "run-stopped": "A run reaches its end after every fault, without a call.",
    "run-blocked": "A run goes on under deployed code that asks for all its recorded steps.",
    "run-not-cancelled": "After context.cancel a run's next step raises RunCancelled.",
    "step-count": "A step that is a method, or a handler of another durable actor, takes effect exactly once.",
    "step-repeated": "A step that has returned does not run again.",
    "once-twice": "A step with once=True runs at most once.",
    # activations
    "two-activations": "One activation of an actor acts at a time.",
    "work-cut-short": "A join or a leave does not cut work short that is within its timeout, or drain_timeout.",
    "dependency": "An actor runs where its dependencies are provided, and only while they are open.",
    "resource": "What an activation has entered exits when it ends, after on_stop and in the same task.",
    "background-turn-lost": "A background call's turns are saved, also the one in its `finally` after an interruption.",
    "interrupt": "context.cancel ends the running calls, and their callers get a CallError.",
    "kept-stopped": "An actor that keeps running runs again after every fault, without a message.",
    "kept-too-long": "After keep_running(False) an actor goes idle, and its tasks end.",
    "subscriber-deaf": "A keyed actor's subscription outlasts every move and fault, without a message.",
    "script-hosts": "A node that does not serve gets no keys of a class that a serving node hosts.",
    "checkpoint-lost": "An actor reads its last checkpoint that has returned, or a later one.",
    # supervision
    "child-count": "A child runs exactly once until it is removed, and not afterwards.",
    "child-not-found": "A lookup finds a declared child, also while its tree starts, restarts or moves.",
    "keyed-beside-spawned": "A call to the key that equals the name of a spawned actor of that class is refused.",
    "watcher-not-told": "A watcher learns that the actor has ended.",
    "watcher-told-twice": "A watcher is told once, unless its node fails.",
    "watcher-told-of-living": "Restarts, moves and idleness are not ends.",
    # shared objects
    "item-lost": "An item that was put is handled, or put aside after its last try.",
    "item-twice": "An item is done once, unless its taker is lost.",
    "item-refused-but-taken": "After NOT_SENT an item is not in the queue.",
    "item-early": "An item is not taken before its delay has passed, unless the date steps meanwhile.",
    "item-tries": "An item gets all its tries, and no more.",
    "item-left-waiting": "Takers empty the queue.",
    "message-lost": "A kept topic's cursor gets every message.",
    "message-refused-but-received": "After NOT_SENT a message is not in the topic.",
    "message-order": "Messages with one key are handled in order.",
    "tick-order": "One publisher's messages arrive in order, and at most once.",
    "tick-lost": "What is published after a subscription has begun is sent to it.",
    "gap-not-counted": "The gaps in a topic's messages are counted in `missed`.",
    "follow-differs": "A reader gets each item of a followed list once and in order.",
    "presence-differs": "A subscriber sees exactly the entries whose blocks are running on members.",
    "update-count": "A dict applies an answered update once, and a refused one never.",
    "stale-lookup": "A dict's reader sees every update that was answered before.",
    "too-many-holders": "A lock has one holder and a semaphore its places, unless a holder is frozen.",
    "fence": "Each holder's fence is higher than every earlier one.",
    "lock-lost": "A holder loses its lock only with its node's lease.",
    "over-the-limit": "A limiter never allows more than its limit in any period.",
    # isolated objects
    "device-missing": "Work that needs devices runs only with them.",
    "device-overfull": "A device never has more holders than fit on it.",
    "isolated-result": "An isolated call gets its own result, even behind a cancelled one, unless its process is lost.",
    "own-node-call": "Blocking code gets its replies, its messages arrive in order and once, and its errors end it.",
    "isolated-overlap": "The process of an isolated object is gone before its actor starts again.",
    # tasks
    "task-result": "A task's result comes from its function, and a map's results are in order.",
    "task-twice": "A task runs again only if a node is lost or leaves, and never with retries=0.",
    "task-failed": "A task fails only if a node is lost or leaves.",
    # the cluster
    "never-ends": "Every operation ends once the faults have healed, also a call without a deadline.",
    "no-answer": "After the faults, every actor and shared object answers.",
    "ready-but-silent": "While a path stays broken or a loop stays slow, every key answers through every ready node.",
    "collapse": "A node with too many calls still answers most of those that it has the capacity for.",
    "no-recovery": "After a burst or a backlog, calls are answered in time again.",
    "backlog": "Each piece of a backlog takes effect once, without a call.",
    "chore-cost": "What a chore reads in the store grows with its work, and not with the rows beside it.",
    "credit-leak": "An idle actor takes tells without making their sender wait.",
    "gauge": "A cluster at rest has no calls, streams or hand-offs under way.",
    "slow-leave": "A node leaves as soon as its turns have ended.",
    "outlives-node": "Serving and subscribing end when the node leaves.",
    "surprise": "Operations raise only the errors that the manual names.",
    "error-logged": "Nothing is logged as an error but the failures that were planned.",
    "uncaught": "No exception goes uncaught, and a node that has left has no sockets or tasks.",
    "story": "After the faults, the nodes form one cluster.",
}


@dataclass(frozen=True)
class Violation:
    """A broken promise.

    Attributes:
        kind: A key of `PROMISES`, perhaps followed by a colon and words that tell its cases apart.
        evidence: What the record shows.
    """

    kind: str
    evidence: object

    def __post_init__(self) -> None:
        assert self.kind.partition(":")[0] in PROMISES, self.kind
