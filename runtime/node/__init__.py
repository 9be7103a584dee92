"""`Node`: puts the layers of the runtime together, starts them, and stops them in order.

An *instance* is one life of a node, from before it joins until it has left. Its *parts* are the *core*, which runs
actors, and the *services* on top of that. A node is *fenced* when it may have been declared lost: it stops its actors,
and the same instance joins again as a new incarnation.

Start with `node`, the public class, and `instance`, which starts and stops the parts. `core` builds the core, and
`assembly` adds the services. Options enter through `options`, and the requests of operators through `control`.
"""
