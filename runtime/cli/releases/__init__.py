"""`ringcast deploy` and `ringcast up --code`: sends an application's modules to the workers, and restarts them.

A *release* is some named modules, with the application's own modules and packages that they import (`collecting`,
`archive`). A *worker* is a node that runs the release in its `folder`. Each of its `process`es ends for a restart.

The command (`rollout`) sends a release to all workers (`deploy_requests`), and each tries it in a subprocess
(`rehearsal`). They then restart one at a time: each after its jobs have ended (`JobPause`), and the next when its
actors are back (`standing_actors`). At the end the command tells them that the release is *settled*.

Each worker announces its release in its member record, and joins without hosting anything. The view then shows whether
it is up to date (`release`). If it is not, it fetches the newer release from a member, and restarts (`worker`).
"""
