"""Checksums of the source of migrations and converters, by which a correction is a new release."""
