"""`InboxState`: the fields and commands that every copy has."""

from rafthttp import command
from rafthttp.state.builtin.feature_state import FeatureState
from rafthttp.state.since import since

TEXTS_MAX = 2
INBOX_SINCE = 8
"""The first version of `ClusterState` with the inbox."""


@since(INBOX_SINCE)
class InboxState(FeatureState):
    """Texts, the oldest first."""

    texts: list[str]

    @since(INBOX_SINCE)
    @command
    def put_text(self, text: str) -> str | None:
        """Add a text, or return why not. An exception would not reach a client as itself."""
        if text in self.texts:
            return "the inbox has this text already"
        self.texts.append(text)
        return None

    @since(INBOX_SINCE)
    @command
    def take_text(self) -> str | None:
        """Remove the oldest text and return it, if there is one."""
        return self.texts.pop(0) if self.texts else None

    @since(INBOX_SINCE)
    @command
    def trim_texts(self) -> None:
        """Keep only the newest texts."""
        del self.texts[:-TEXTS_MAX]
