"""The messages in flight between the replicas of a script, and the links that are cut."""

from collections.abc import Iterable

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.raft.messages import Message
from tests.cluster.raft.scripting.script_file import Arguments, ScriptError
from tests.cluster.raft.scripting.script_print import KINDS, kind_of


class Network:
    """The messages in flight, in the order of sending. Only a command delivers them."""

    def __init__(self) -> None:
        self.messages: list[Message] = []
        self._cut_links: set[tuple[ReplicaId, ReplicaId]] = set()
        """The links (from, to) that drop all messages."""

    def is_cut(self, message: Message) -> bool:
        return (message.sender, message.to) in self._cut_links

    def take(self, message: Message) -> Message:
        """Removes `message` by identity, because a duplicate compares equal to it."""
        messages = self.messages
        return messages.pop(next(i for i, other in enumerate(messages) if other is message))

    def select(self, words: Arguments, *, deliverable: bool = False) -> list[Message]:
        """Returns the messages that match the command's arguments, in the order of sending."""
        count, last, backwards = words.times(), words.flag("last"), words.flag("reversed")
        sender = to = kind = None
        for word in words.rest():
            if "->" in word:
                one, _, other = word.partition("->")
                sender = None if one == "*" else words.span(one)
                to = None if other == "*" else words.span(other)
            elif word in KINDS:
                kind = word
            else:
                raise ScriptError(f"{words.verb}: {word!r} is no kind of message")
        chosen = [
            message
            for message in self.messages
            if (sender is None or message.sender in sender)
            and (to is None or message.to in to)
            and kind in (None, kind_of(message))
            and not (deliverable and self.is_cut(message))
        ]
        if not chosen:
            raise ScriptError(f"{words.verb}: no such message is under way")
        if count is not None:
            chosen = chosen[-count:] if last else chosen[:count]
        return chosen[::-1] if backwards else chosen

    def cut(self, words: Arguments, replicas: Iterable[ReplicaId]) -> None:
        """Cuts some of `replicas` off from all others, or single links one way."""
        inside: set[ReplicaId] = set()
        for word in words.rest():
            if "->" in word:
                one, _, other = word.partition("->")
                self._cut_links |= {(a, b) for a in words.span(one) for b in words.span(other)}
            else:
                inside.update(words.span(word))
        ends = list(replicas)
        self._cut_links |= {(a, b) for a in ends for b in ends if (a in inside) != (b in inside)}

    def heal(self) -> None:
        self._cut_links.clear()
