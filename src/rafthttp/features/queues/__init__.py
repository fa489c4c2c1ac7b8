"""Queues, the tasks of `Node.task` on them, and broadcasts (ADR 24).

Begin with the diagram in `dispatch`. To add an operation, follow "Change what the log has" in
docs/internals/recipes.md.

- What every copy applies. Logs rely on these rules, so a change needs a version.
    - The entries and the stored data: `operations` and `records`.
    - The commands: `state`. Each of its base classes calls only those that come before it here:
      `store`, `replies`, `revocations`, `dispatch`, `reply_eviction`, `last_runs`, `allowances`,
      `dead_letters` and `settlements`.
    - Their choices of a message or a queue: `lanes`, `suspects`, `refusals` and `fullest`.
    - The tasks of an application's commands: `command_tasks` and `cancelling`.
- How a call gets into the log: `calls`, `enqueuing`, `timely`, `signatures` and `feature`.
- How a process receives messages: `consumer`, `late_acks` and `retrier`.
- How a task runs: `tasks`, `task_function`, `runner`, `task_call` and `running`.
- Broadcasts: `ring`, `listeners`, `audience`, `subscription` and `marks`.
- The body of a message: `arguments` and `broadcast_values`.
- Messages that outlast a release of the application. Skip these unless you work on releases.
    - What a writer adds: `parts`, `task_versions`, `broadcast_versions` and `retyped_parts`.
    - Which writers a member admits: `writer_checks` and `new_values`.
    - How a reader converts or refuses: `earlier_arguments`, `mark_ages`, `moved_values`,
      `converted_arguments` and `replaced_enums`.
    - What a trial checks, and what the cluster records: `waiting_tasks`, `declared_tasks` and
      `noted_marks`.
- For operators: `report`, `terminal`, `fullness` and `unserved`.
"""
