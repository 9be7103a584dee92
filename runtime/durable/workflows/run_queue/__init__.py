"""The queues behind ``concurrency=``. Each limited handler has one, which is a built-in durable actor.

A run needs one of its queue's *slots* to start, and is then a *holder* until it ends. Each time that a run is queued it
gets a new *ticket*, which all requests carry. A ticket that has left the run's row never comes back.

1. A run is saved as queued, with its ticket. Its actor repeats "enqueue" until the queue has saved the entry, and its
   row stays due until then.
2. The queue saves that the run holds a slot, and repeats "start" until the run's actor has saved that.
3. After the write that ends the run, its actor sends "release".
4. A crash can lose that request. So the queue also reads its holders' rows, periodically and after each change of the
   membership, and frees the slots whose tickets are gone.

A repeated or late request is harmless: at worst it adds an entry whose ticket is gone, which step 4 removes. A slot is
freed only after its run's end is in the store, so no timing can break a declared limit.

Start at `rules`, which decides which runs start. The run's side is `lifecycle.run_slots`.
"""
