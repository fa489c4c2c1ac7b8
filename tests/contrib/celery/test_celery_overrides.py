"""Each method that the adapter overrides or replaces exists in Celery, with those parameters.

The tests find the methods in the adapter's source, so they also cover a new one.
"""

import ast
import importlib
import inspect
import pkgutil
from inspect import Parameter

import pytest
from celery import Task, group
from celery.concurrency.base import BasePool
from celery.worker import WorkController
from celery.worker.consumer import Consumer
from celery.worker.request import Request
from kombu import pidbox

import harness.queues.celery_results  # noqa: F401 - it undoes an effect of importing the adapter
from rafthttp.contrib import celery as adapter

MODULES = [
    importlib.import_module(f"{adapter.__name__}.{module.name}")
    for module in pkgutil.iter_modules(adapter.__path__)
    if module.name != "database_scheduler"  # it has no method, and needs a Django project
]
TREES = {module: ast.parse(inspect.getsource(module)) for module in [adapter, *MODULES]}
NODES = [(module, node) for module, tree in TREES.items() for node in ast.walk(tree)]
USED_NAMES = {node.attr for _, node in NODES if isinstance(node, ast.Attribute)}

# These methods override nothing. A private one needs no entry if the adapter calls it.
OWN_METHODS = {
    "ConsumingChannel": {
        "begin_delivery",
        "cluster",
        "declare_worker",
        "deliver",
        "deliver_broadcast",
        "end_read",
        "settle_message",
    },
    "KombuMessage": {"__init__", "is_lost", "requeue_after_error", "settle"},
    "RequestMixin": {"__init_subclass__"},
    "Transport": {"wakeup", "on_lost"},
    "WorkerStep": {"concurrency", "is_stop_requested", "tasks_in_pool"},
}
OWN_PARAMETERS = {"Backend.set": {"expires"}}
# The adapter replaces methods of the variables with these names.
OWNERS = {
    "consumer": Consumer,
    "group": group,
    "node": pidbox.Node,
    "pool": BasePool,
    "task": Task,
    "worker": WorkController,
}
POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


def find_base(cls):
    if cls.__name__ == "RequestMixin":
        return Request
    libraries = ("celery.", "kombu.", "billiard.")
    return next((base for base in cls.__mro__ if base.__module__.startswith(libraries)), None)


def find_methods():
    """Yield the class and the definition of each method in a subclass of Celery or kombu."""
    for module, tree in TREES.items():
        for node in tree.body:
            if isinstance(node, ast.ClassDef) and find_base(cls := getattr(module, node.name)):
                yield from ((cls, item) for item in node.body if isinstance(item, ast.FunctionDef))


def is_from_redis(cls, name):
    return cls.__name__ == "Backend" and name in ("ensure", "add_pending_results")


def find_overrides():
    for cls, method in find_methods():
        name = method.name
        is_helper = name[0] == "_" and name in USED_NAMES and not hasattr(find_base(cls), name)
        if not is_helper and name not in OWN_METHODS.get(cls.__name__, ()):
            # Only the slow tests have the package redis.
            marks = [pytest.mark.slow] if is_from_redis(cls, name) else []
            yield pytest.param(cls, name, marks=marks, id=f"{cls.__name__}.{name}")


def find_function(module, expression):
    """Return the function or the method of a module that an expression names, if it names one."""
    match expression:
        case ast.Name(name) if inspect.isfunction(function := getattr(module, name, None)):
            return function
        case ast.Attribute(ast.Name("self"), name):
            for _, cls in inspect.getmembers(module, inspect.isclass):
                if inspect.isfunction(function := vars(cls).get(name)):
                    return function
    return None


def find_replacements():
    """Yield each assignment of a function, or of a wrapper, to another object's attribute."""
    for module, node in NODES:
        match node:
            case ast.Assign([ast.Attribute(owner, name) as target], value):
                pass
            case _:
                continue
        label = ast.unparse(target)
        match value:
            case _ if ast.unparse(owner) == "self":
                continue
            case ast.Call(ast.Name("partial"), [function, *bound]):
                parameters = read_parameters(find_function(module, function))[len(bound) :]
            case ast.Call(args=arguments) if label in map(ast.unparse, arguments):
                parameters = read_parameters(lambda *args, **kwargs: None)
            case _ if function := find_function(module, value):
                parameters = read_parameters(function)
            case _:
                continue
        yield pytest.param(ast.unparse(owner), name, parameters, id=label)


def read_parameters(function):
    parameters = inspect.signature(function).parameters.values()
    return [parameter for parameter in parameters if parameter.name not in ("self", "cls")]


def compare_parameters(ours, theirs):
    """Yield each difference that a call from Celery could meet."""
    our_kinds = {parameter.kind for parameter in ours}
    our_names = {parameter.name for parameter in ours}
    their_names = {parameter.name for parameter in theirs}
    takes_anything = bool(theirs) and all(parameter.kind in VARIADIC for parameter in theirs)
    shared = 0
    for our, their in zip(ours, theirs, strict=False):
        if our.kind not in POSITIONAL or their.kind not in POSITIONAL:
            break
        shared += 1
        if our.name != their.name and our.kind is not Parameter.POSITIONAL_ONLY:
            yield f"{our.name} stands in the place of {their.name}"
    for our in ours[shared:]:
        if our.kind not in VARIADIC and our.name not in their_names and not takes_anything:
            yield f"Celery lacks {our.name}"
    for their in theirs[shared:]:
        if their.kind is Parameter.VAR_POSITIONAL or their.name in our_names:
            continue
        if Parameter.VAR_KEYWORD not in our_kinds:
            yield f"the adapter lacks {their.name}"


@pytest.mark.parametrize(("cls", "name"), list(find_overrides()))
def test_an_overridden_method_exists_with_those_parameters(cls, name):
    if is_from_redis(cls, name):
        from celery.backends.redis import RedisBackend

        original = getattr(RedisBackend, name)
    else:
        original = getattr(find_base(cls), name)
    override = getattr(cls, name)
    assert callable(override) == callable(original)
    if callable(override):
        added = OWN_PARAMETERS.get(f"{cls.__name__}.{name}", ())
        ours = [parameter for parameter in read_parameters(override) if parameter.name not in added]
        assert list(compare_parameters(ours, read_parameters(original))) == []


@pytest.mark.parametrize(("owner", "name", "ours"), list(find_replacements()))
def test_a_replaced_method_exists_with_those_parameters(owner, name, ours):
    assert list(compare_parameters(ours, read_parameters(getattr(OWNERS[owner], name)))) == []


def test_each_call_of_a_base_class_fits_its_parameters():
    checked = set()
    for cls, method in find_methods():
        if method.name == "__init_subclass__":  # that of `object` has no signature
            continue
        for node in ast.walk(method):
            match node:
                case ast.Call(ast.Attribute(ast.Call(ast.Name("super")), name), args, keywords):
                    plain = [argument for argument in args if not isinstance(argument, ast.Starred)]
                    named = {keyword.arg: None for keyword in keywords if keyword.arg}
                    signature = inspect.Signature(read_parameters(getattr(find_base(cls), name)))
                    is_whole = len(plain) + len(named) == len(args) + len(keywords)
                    (signature.bind if is_whole else signature.bind_partial)(*plain, **named)
                    checked.add(name)
    assert {"on_timeout", "close_connection"} <= checked


def test_the_search_finds_each_kind_of_method():
    assert {case.values[0] for case in find_replacements()} == set(OWNERS)
    expected = {"RequestMixin.on_failure", "Backend.get", "Transport.default_connection_params"}
    assert expected <= {case.id for case in find_overrides()}


@pytest.mark.parametrize(
    "changed",
    [
        lambda soft: None,
        lambda soft, seconds: None,
        lambda timeout, soft: None,
        lambda soft, timeout, reason=None: None,
        lambda soft, timeout, **options: None,
    ],
)
def test_a_changed_parameter_is_noticed(changed):
    ours = read_parameters(lambda soft, timeout: None)
    assert list(compare_parameters(ours, read_parameters(changed)))
