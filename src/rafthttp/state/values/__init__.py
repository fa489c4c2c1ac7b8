"""Format 2: values as bytes and back, exactly, without running code of the application.

The value decides how it is written, not its annotation. Annotations only list the classes that data
may name, and check arguments at the caller (`annotations/`). `library` lists the classes of
Python and of libraries, and docs/internals/formats.md has the bytes.
"""
