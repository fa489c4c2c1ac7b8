"""Let a command build objects as the release before its mark `Was` did.

Before `AGES_SINCE`, a program ran the commands of the active release while its own was pending. So
a log can hold commands that only the later class is left to replay. `constructors` does that, and
`patches` undoes what it changes in the classes of pydantic and of the application.
"""
