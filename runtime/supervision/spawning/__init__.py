"""Creating, finding and stopping spawned actors.

A spawned actor's registry row says where it runs, and how to restart it if that node leaves or is lost. The member that
leads the row keeps names unique, and chooses the node. An unnamed actor that can never move has no row.

`spawner`, `lookups` and `stopping` run on the caller's node, and `hosting` and `departures` on the actor's.
"""
