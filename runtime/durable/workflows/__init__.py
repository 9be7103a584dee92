"""Resumable handlers: calls that are saved, and that go on exactly where they were after a crash, a move or a restart.

* **What is stored.** `records` is the stored form, `status` the rules of a run's status, `table` has the runs with
  their unsaved changes, `writer` writes those with the actor's row, and `wakeups` keeps that row's due time.
* **One actor's runs.** `starter` begins them, `overlap` has them take turns, `runner` resumes them and `finisher` ends
  them. `callers` has the asks that wait for them, and `aside` shows operators those that do not go on.
* **Handles.** `finding` finds the run of an id, and `verbs` and `streams` answer for it. `events` and `feed` have what
  it emits. `archive` keeps ended runs, `listing` lists all, and `names` has the keys of both.
  `operators` shows, cancels and retries a run for commands.
* **One run.** `steps` takes it through its handler. `calls`, `waits` and `locks` are the kinds of steps.
  `replay` tries that it would go on alike after a crash.
* **The order of outcomes.** `order` has the rule and `scheduler` applies it. `ready_queue` tells when the
run's tasks have
  gone as far as they can, `tasks` follows those tasks, and `task_order` fixes their order in sets.
* **Steps at other actors.** `step_asks` makes them take effect once, and `parents` wakes a run whose child ends.
"""
