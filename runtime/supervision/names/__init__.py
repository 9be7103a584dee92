"""Makes one class and one name mean one actor, with the arguments that the running code asks for.

* `exchange` gives every node an index of the names that spawned actors have taken.
* `namesakes` refuses a keyed actor with such a name, and finds the tree of a renamed supervisor.
* `wishes` decides when an actor of the root gets new arguments, and `replacing` gives them to an actor.
* `edited_classes` ends the actor of a notebook's earlier class.
* `second_spawns` refuses a script's spawn of a running actor with other arguments.
"""
