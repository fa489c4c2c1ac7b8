"""The rules by which a release renames, removes, retypes and migrates (ADR 28).

1. Stored names never change. The active description records the present name of each.
2. A part with the mark `Removed` is in the program, but not in its description. It works until the
   activation, which drops its values. Afterwards readers skip it, and a write to it raises.
3. A program that converts values runs nothing before its activation. Afterwards, every copy refuses
   a call that was encoded before it (`call_stamps`).
4. An activation that migrates, drops or retypes is first tried on copies of the state. It counts
   only at the log index for which it was tried. Every copy then migrates in place.
5. For each version, the activation first runs the converters, and then the migration. A converter
   gets every value from before its version exactly once, and no other.
6. No migration or converter is skipped or run twice: the description records those that have run,
   and a program that has deleted one refuses data from before it.
7. The activation records which removed parts have moved. Such a value is converted or refused.
8. What an activation would have to guess is refused at the start.

`comparison` pairs a program's parts with the active ones, and `fit` judges the result.
`release_faults` has the refusals of rule 8, and `versions` and `converter_record` those of rule 6.
`conversions` converts values, and `steps` finds the versions that do so. `older` recognizes a
program that is older than its data.
"""
