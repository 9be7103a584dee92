"""Shows operators the stored data, lets them repair it, and warns them of stored work that does not proceed.

The answers to commands are dicts. Commands of other releases read them too, so their keys cannot change. Those keys say
*put aside* for dead-lettered.

The node's side of ``ringcast state``:

* `admin` shows one actor's row, without starting the actor.
* `queries` finds and exports the states of a class. `printed_values` parses the values to search for.
* `unsent` lists, retries and drops undelivered messages and failed runs. `orphaned_messages` adds the messages whose
  sender is not active, and which are therefore only in the store.

Warnings:

* `backlogs` reports the work that backpressure delays.
* `orphans` reports rows whose class no member hosts.
"""
