"""`Deployment`: one shop through several releases, with stored values and waiting tasks."""

from harness.state.senders import Senders
from rafthttp import StateMachine, command
from rafthttp.features.queues.arguments import TaskSignature
from rafthttp.state.replica.trial import TrialOrder, try_activation


class _Nothing:
    pass


def _make_shop(kind, number, first_number, mixin):
    class Shop(mixin, StateMachine):
        version = number
        oldest = first_number
        values: list[kind]

        @command
        def store(self, value: kind) -> None:
            self.values.append(value)

        @command
        def send(self, value: kind) -> None:
            self.enqueue("bill", value)

    return Shop


def make_task(kind, **options):
    """Return the signature of the task `bill`, whose parameter `value` has an annotation."""

    def bill(value): ...

    bill.__annotations__ = {"value": kind}
    return TaskSignature("bill", bill, **options)


class Deployment:
    """Each release has one annotation for the items of `Shop.values`, and for the task `bill`.

    Attributes:
        members: has the only copy.
    """

    def __init__(self, kind):
        self._task = make_task(kind)
        self.members = Senders(_make_shop(kind, 1, 1, _Nothing))

    @property
    def state(self):
        """The state under the active release."""
        return self.members.first.state

    def store(self, value):
        """Add a value to the state."""
        self.members.call(type(self.state).store, value)

    def enqueue(self, value, writer="command", version=None):
        """Let a "command", a "view" or a "client" add a task, and return its number."""
        if writer == "command":
            self.members.call(type(self.state).send, value)
        else:
            task = self._task if writer == "view" else "bill"
            self.members.enqueue(task, value, version=version or self.state.version)
        return max(self._list_waiting())

    def try_release(self, kind, *, oldest=None, mixin=_Nothing):
        """Return the result of the next release's trial. By default, it needs a pause."""
        fsm = self.members.first.restarted(self.make_next(kind, oldest, mixin)).fsm
        fsm.cluster.declare_task(make_task(kind))
        return try_activation(fsm, TrialOrder(len(self.members.log), 0))

    def release(self, kind):
        """Activate the next release."""
        self._task = make_task(kind)
        self.members.deploy(self.make_next(kind), self._task)
        self.members.activate()

    def read_tasks(self):
        """Return what the waiting tasks get under the active release."""
        rules = self.members.first.fsm.rules.of[""]
        bodies = [message.body for _, message in sorted(self._list_waiting().items())]
        return [self._task.read(body, rules.table, fit=rules.fit)[0] for body in bodies]

    def make_next(self, kind, oldest=None, mixin=_Nothing):
        """Return the class of the next release."""
        number = self.state.version + 1
        return _make_shop(kind, number, oldest or number, mixin)

    def _list_waiting(self):
        return self.members.first.fsm.cluster.message_queues["task/bill"].waiting
