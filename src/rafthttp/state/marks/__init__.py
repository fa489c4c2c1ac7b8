"""The rules by which a release renames, removes, retypes and migrates (ADR 28).

1. Stored names never change. The active description records the present name of each.
2. A part with the mark `Removed` is in the program, but not in its description. It works until the
   activation, which drops its values. Afterwards readers skip it, and a write to it raises.
3. A part with the mark `Was` has the earlier type until the activation, also in the objects that
   commands and queries build. Afterwards, every copy refuses a late call with that type.
4. An activation that migrates, drops or retypes is first tried on copies of the state. It counts
   only at the log index for which it was tried. Every copy then migrates in place.
5. No migration is skipped or run twice: the description records those that have run, and a program
   that has deleted one refuses data from before it.
6. A mark with `convert` converts the state in that activation, after the migrations. All other
   values are converted in one process, and never while a command is applied.
7. The activation records which removed parts have moved. Such a value is converted or refused.
8. Only its type shows whether a value is converted. The trial's `review` warns where that may go
   wrong, and fails where it certainly does. `mark_history` knows the releases of each mark.

`comparison` pairs a program's parts with the active ones, and `fit` judges the result.
`moves` decides what has moved. `conversions` converts values, and `shapes` does so for calls.
`versions` knows which migrations have run, and `older` recognizes a program older than its data.
`constructors` imitates the active release, and `gaps` warns where that cannot be done.
`patches` undoes what that imitation changes in the classes of pydantic and of the application.
"""
