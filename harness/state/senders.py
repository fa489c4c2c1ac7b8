"""`Senders`: one copy that admits tasks and broadcasts as a member does, without a network."""

from harness.state.keyed_callers import Cluster
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.queues import operations
from rafthttp.features.queues.arguments import build_enqueue_call
from rafthttp.features.queues.broadcast_values import build_value_reader
from rafthttp.features.queues.calls import QueueCall
from rafthttp.features.queues.subscription import build_publish_call
from rafthttp.features.queues.writer_checks import WriterChecks
from rafthttp.state.sessions.client_versions import UNDECLARED, Versions

_CONSUMER = "consumer/worker"


class Senders(Cluster):
    """A `version` of None stands for a client that declares none. It may also be `Versions`."""

    def release(self, machine, *tasks):
        """Deploy a class and its tasks, and activate them. Or return why that is refused."""
        self.deploy(machine, *tasks)
        rules = self.first.fsm.rules
        if faults := rules.find_release_faults():
            return faults
        if not rules.needs_trial:
            self.apply(rules.activation())
            return []
        result = self.try_activation()
        if not result.faults:
            self.apply(rules.activation(self._pass_trial(), result.findings))
        return result.faults

    def enqueue(self, task, *args, version=None):
        """Add a task, by its name or its signature, and return the number of its message."""
        return self._change(build_enqueue_call(task, args, {}, 0, None, 0, None, _declare(version)))

    def publish(self, value, version=None):
        """Return a broadcast as the log has it."""
        operation = self._checks.admit(build_publish_call("t", value, _declare(version)).operation)
        return 1, operation.topic, operation.body

    def hear(self, broadcast, kind, version=None):
        """Return what a subscriber gets of a broadcast."""
        ((_, _, body),) = self._checks.withhold_earlier([broadcast])
        return build_value_reader(kind)(body, _declare(version))

    def fail_task(self, name):
        """Let the first message of a task become a dead letter."""
        fence = self._consume(operations.Join(_CONSUMER, "n1", 60.0))
        self._consume(operations.Work(_CONSUMER, fence, 1, ({f"task/{name}": 0}, 1), [], [], False))
        ((delivery, message),) = self.first.fsm.cluster.consumers[_CONSUMER].held.items()
        settled = [(delivery, message.number, "dead", 0, "the mail server is down")]
        self._consume(operations.Work(_CONSUMER, fence, 2, None, settled, [], True))

    def note_marks(self, signature):
        """Record the marks of a task, as a worker does that alone declares it."""
        marks = signature.list_marks(self.first.fsm.rules.of[""].fit)
        self.call(ClusterState.note_task_marks, signature.name, marks)

    def read_tasks(self, signature):
        """Return the arguments that a task would get from its messages and its dead letters."""
        fsm = self.first.fsm
        rules = fsm.rules.of[""]
        messages = fsm.cluster.message_queues[f"task/{signature.name}"].waiting
        noted = fsm.cluster.task_marks.get(signature.name)
        return [
            signature.read(message.body, rules.table, fit=rules.fit, noted=noted)
            for _, message in sorted((messages | fsm.cluster.dead_letters).items())
        ]

    @property
    def _checks(self):
        return WriterChecks(self.first.fsm, self.first.fsm.cluster)

    def _change(self, call):
        return self._ask(ClusterState.change_queues, self._checks.admit(call.operation))

    def _consume(self, operation):
        return self._ask(ClusterState.consume, operation)

    def _ask(self, command, operation):
        call = QueueCall(operation, int)
        return call.result(self.call(command, self.log[0].appended_at_ns, call.data))


def _declare(version):
    if isinstance(version, Versions):
        return version
    return UNDECLARED if version is None else Versions(version, version)
