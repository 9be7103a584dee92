"""`Node.follow`: reads an actor's stored list on any node, without the actor.

The store is the truth. Each item has a number, and a list has a random *prefix* that changes whenever it is emptied. A
reader's place is only a prefix and a number, so no message that is lost, late or repeated can make it skip or repeat.

* An *extent* says which items a list has: its prefix, and the range of their numbers. It is stored in the actor's row.
* An *announcement* says what a commit has done to a list. It travels on a plain topic, and spares most reads.
* A *feed* is one node's view of one list, which all of its readers there share: the list's extent, and recent items.
* A *check* reads the extent from the actor's row. Checks make up for lost announcements, and notice deletions.

Start with `rules`. The changes that are announced come from `durable.collections.list_changes`.
"""
