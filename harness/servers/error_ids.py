"""Follow the error id of an answer to the log, as an operator does."""

import re

_ERROR_ID = re.compile(r"error.id\W+([0-9a-f]{12})", re.IGNORECASE)
TEXTS = {
    "definite": "the service is unavailable; try again later",
    "unknown": "the service is unavailable; the request may have taken effect",
}
MAINTENANCE_TEXT = "the service is paused for maintenance; try again shortly"


def error_id(answer):
    """Return the error id in the text of an answer."""
    found = _ERROR_ID.search(answer)
    assert found, f"no error id in {answer!r}"
    return found[1]


def details(answer, log):
    """Return the lines of a log that have the error id of an answer's text."""
    found = _ERROR_ID.search(answer)
    return "\n".join(line for line in log.splitlines() if found and found[1] in line)


def fields(answer, outcome, *, is_paused=False):
    """Return all fields that the JSON of a failed request must have."""
    text = MAINTENANCE_TEXT if is_paused else TEXTS[outcome]
    return {"error": text, "outcome": outcome, "error_id": error_id(answer)}
