"""The kubelets' server, to which the API server passes `kubectl exec` and `kubectl logs`."""

import json
import os
import socket
import ssl
import subprocess
from contextlib import suppress
from http import HTTPStatus
from typing import IO
from urllib.parse import parse_qs, urlsplit

from websockets import ConnectionClosed, Request, Response, Subprotocol
from websockets.sync.server import ServerConnection, serve

from harness.kubernetes.stand_ins.containers import Container
from harness.kubernetes.stand_ins.kubelet import PORT, Kubelet
from harness.kubernetes.stand_ins.running import ending_cluster_on_error, spawn

# In this protocol, the first byte of a message names its channel.
_PROTOCOL = Subprotocol("v5.channel.k8s.io")
_INPUT = b"\x00"
_OUTPUT = b"\x01"
_ERRORS = b"\x02"
_RESULT = b"\x03"
_END_OF_INPUT = b"\xff" + _INPUT
_CHUNK_BYTES = 32768


def serve_streams(kubelets: list[Kubelet], address: str, context: ssl.SSLContext) -> None:
    """Serve `/exec/NAMESPACE/POD/CONTAINER` and `/containerLogs/…` for ever."""

    def find_container(request: Request) -> Container | None:
        namespace, pod_name, name = urlsplit(request.path).path.split("/")[2:]
        for kubelet in kubelets:
            for pod in list(kubelet.pods.values()):
                if (pod.namespace, pod.name) == (namespace, pod_name) and pod.exists:
                    return pod.containers[name] if pod.has_power else None
        return None

    @ending_cluster_on_error()
    def answer_without_upgrade(connection: ServerConnection, request: Request) -> Response | None:
        container = find_container(request)
        if container and request.path.startswith("/containerLogs/"):
            return connection.respond(HTTPStatus.OK, _read_log(container, request))
        if not container or not container.is_running:
            return connection.respond(HTTPStatus.NOT_FOUND, "the container does not run")
        return None

    @ending_cluster_on_error()
    def execute(connection: ServerConnection) -> None:
        if container := find_container(connection.request):
            _execute(container, connection)

    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with serve(
        execute,
        sock=socket.create_server((address, PORT), family=family),
        ssl=context,
        subprotocols=[_PROTOCOL],
        process_request=answer_without_upgrade,
    ) as server:
        server.serve_forever()


def _read_log(container: Container, request: Request) -> str:
    lines = container.output().decode(errors="replace").splitlines(keepends=True)
    if tail := parse_qs(urlsplit(request.path).query).get("tailLines"):
        lines = lines[max(0, len(lines) - int(tail[0])) :]
    return "".join(lines)


def _execute(container: Container, connection: ServerConnection) -> None:
    query = parse_qs(urlsplit(connection.request.path).query, keep_blank_values=True)
    with container.process.execute(
        query["command"],
        stdin=subprocess.PIPE if "input" in query else subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as program:
        if program.stdin:
            spawn(_receive_input, connection, program.stdin)
        errors = spawn(_send_output, program.stderr, connection, _ERRORS)
        _send_output(program.stdout, connection, _OUTPUT)
        errors.join()
        code = program.wait()
    result = {"status": "Success"}
    if code != 0:
        cause = {"reason": "ExitCode", "message": str(code if code > 0 else 128 - code)}
        result = {"status": "Failure", "reason": "NonZeroExitCode", "details": {"causes": [cause]}}
    with suppress(ConnectionClosed):
        connection.send(_RESULT + json.dumps(result).encode())


def _receive_input(connection: ServerConnection, pipe: IO[bytes]) -> None:
    # If the command ends before its input does, the pipe is broken, or closed already.
    with suppress(ConnectionClosed, BrokenPipeError, ValueError), pipe:
        for message in connection:
            if message == _END_OF_INPUT:
                return
            pipe.write(message.removeprefix(_INPUT))
            pipe.flush()


def _send_output(pipe: IO[bytes], connection: ServerConnection, channel: bytes) -> None:
    while data := os.read(pipe.fileno(), _CHUNK_BYTES):
        with suppress(ConnectionClosed):
            connection.send(channel + data)
