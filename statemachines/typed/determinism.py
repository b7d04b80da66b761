"""A scan of a machine's code for clocks, randomness, I/O and state outside its fields.

It reads bytecode and runs nothing; only ``set_order`` needs source files. It follows global names,
attributes of modules and classes, and methods by their name, but does not enter libraries. It finds
the common mistakes, and proves nothing.
"""

from __future__ import annotations

import builtins
import dis
import inspect
import re
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import fields, is_dataclass
from fnmatch import translate
from functools import cache, cached_property, partial
from importlib import import_module
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any

from statemachines.typed.set_order import find_set_iterations

_TIME = "reads a clock: use at.now for a date, or at.time for a duration"
_RANDOM = "is random: use at.random. Create a secret in the client, and send it in the command"
_UUID = "is random: use at.uuid()"
_HOST = "depends on the host: read it in the client, and send it in the command"
_EFFECT = "does I/O on every replica, and again at each restart: do it in the client"
_HASH = "differs between processes: use hashlib or zlib.crc32"
_SHARED = "is not a field of the state, so a restart would lose the change: make it a field"
_FROZEN = "changes a frozen record, which would be lost: remove frozen=True from its class"

_SET_ORDER = "is a set, whose order differs between replicas: use sorted(), or dict.fromkeys(items)"
_LOCAL_ZONE = "uses the host's time zone: pass a zone"

_FORBIDDEN = {
    _TIME: "time.time time.*_ns time.monotonic time.perf_counter time.*_time time.clock_gettime"
    " *.now *.utcnow *.today",
    _UUID: "uuid.uuid[14678]",
    _RANDOM: "random.Random.* random.SystemRandom* posix.urandom posix.getrandom secrets.token_*"
    " secrets.randbelow numpy.random.*",
    _HOST: "os._Environ.* os.getenv os.getlogin posix.get* posix.uname posix.cpu_count"
    " time.localtime time.mktime platform.* getpass.* socket.get*",
    _EFFECT: "*io.open builtins.input posix.open posix.*dir posix.*stat posix.remove posix.system"
    " posix.unlink posix.rename os.makedirs os.walk genericpath.exists genericpath.is*"
    " genericpath.get* glob.*glob shutil.* tempfile.* socket.socket socket.create_* subprocess.run"
    " subprocess.*call subprocess.check_output subprocess.Popen *sqlite3.connect smtplib.SMTP*"
    " urllib.request.urlopen requests.api.* httpx.get httpx.post httpx.request",
    _HASH: "builtins.hash",
    _SHARED: "itertools.count.*",
}
"""Patterns for the qualified names of functions. ``Class.*`` also matches a shared instance."""

_FORBIDDEN_BY_ARGUMENT_COUNT = {
    ("random.Random", 0): _RANDOM,
    ("time.gmtime", 0): _TIME,
    ("time.ctime", 0): _TIME,
    ("time.asctime", 0): _TIME,
    ("astimezone", 0): _LOCAL_ZONE,
    ("datetime.datetime.fromtimestamp", 1): _LOCAL_ZONE,
    ("datetime.date.fromtimestamp", 1): "uses the host's time zone: use at.now.date()",
}
_SET_ANNOTATION = re.compile(r"(typing\.)?(frozen)?set\[(?!int\])", re.IGNORECASE)
_FILE_METHODS = ("read_text", "read_bytes", "write_text", "write_bytes", "iterdir", "is_file")
_MUTATING_METHODS = (
    *("append", "appendleft", "extend", "insert", "add", "update", "setdefault"),
    *("pop", "popleft", "popitem", "remove", "discard", "clear"),
)
_CONTAINER_TYPES = (dict, list, set, deque, defaultdict, Counter, OrderedDict)
_FUNCTION_TYPES = (FunctionType, MethodType, BuiltinFunctionType)
_CONSTRUCTORS = ("__new__", "__init__", "__post_init__", "__setstate__", "model_post_init")
_IMPORTED_ON_DEMAND = (
    "time",
    "random",
    "secrets",
    "uuid",
    "os",
    "socket",
    "platform",
    "subprocess",
)
_IGNORED_OPERATIONS = ("PUSH_NULL", "PRECALL", "EXTENDED_ARG")
_OUR_PACKAGES = ("paxos", "statemachines", "transports")


def find_nondeterminism(
    functions: Iterable[Any], classes: Iterable[type] = (), methods: Iterable[tuple[type, str]] = ()
) -> list[str]:
    """Return a sentence for each forbidden use, with its line and its replacement.

    Args:
        functions: Functions that replicas call.
        classes: The state and its records. A method counts if any scanned code names it.
        methods: The classes and names of methods that replicas call.
    """
    return list(dict.fromkeys(_run_scan(functions, classes, methods).findings))


def find_enqueued_tasks(classes: Iterable[type], methods: Iterable[tuple[type, str]]) -> list[Any]:
    """Return the task functions that methods enqueue by name; see ``find_nondeterminism``."""
    return _run_scan((), classes, methods).tasks


def _run_scan(
    functions: Iterable[Any], classes: Iterable[type], methods: Iterable[tuple[type, str]]
) -> _Scan:
    functions, classes, methods = list(functions), list(classes), list(methods)
    roots = [*functions, *classes[:1], *(cls for cls, _ in methods)]
    scan = _Scan({_package(each) for each in roots if not _is_standard(_package(each))})
    for each in classes:
        scan.add_class(each)
    for each in functions:
        if advice := _find_advice(each):
            scan.findings.append(f"{_qualified_name(each)} {advice}")
        scan.visit(each)
    for cls, name in methods:
        scan.visit(inspect.getattr_static(cls, name, None), cls)
    while scan.pending:
        _FunctionScan(scan, *scan.pending.popleft()).run()
    scan.find_set_iterations([cls for cls, _ in methods])
    return scan


def _package(value: Any) -> str:
    # A decorator may have given its wrapper the ``__module__`` of another function.
    is_function = isinstance(value, FunctionType)
    module = value.__globals__.get("__name__") if is_function else getattr(value, "__module__", "")
    return str(module).partition(".")[0]


def _is_standard(package: str) -> bool:
    """Whether a package is ours or Python's, and not a user's module with the same name."""
    path = getattr(sys.modules.get(package), "__file__", None) or sys.base_prefix
    is_python = package in sys.stdlib_module_names and path.startswith(sys.base_prefix)
    return is_python or package in _OUR_PACKAGES


def _qualified_name(value: Any) -> str:
    """Return a name like ``time.time``. A method is named after the class of its object."""
    if not (inspect.isroutine(value) or isinstance(value, type)):
        return f"{type(value).__module__}.{type(value).__qualname__}."
    owner, name = getattr(value, "__self__", None), getattr(value, "__name__", "")
    if owner is None or isinstance(owner, ModuleType):
        return f"{getattr(value, '__module__', '')}.{name}"
    cls = owner if isinstance(owner, type) else type(owner)
    return f"{cls.__module__}.{cls.__qualname__}.{name}"


def _find_advice(value: Any) -> str:
    name = _qualified_name(value)
    return next((advice for pattern, advice in _compile_patterns() if pattern.match(name)), "")


@cache
def _compile_patterns() -> list[tuple[re.Pattern[str], str]]:
    return [
        (re.compile("|".join(map(translate, patterns.split()))), advice)
        for advice, patterns in _FORBIDDEN.items()
    ]


class _Scan:
    """The functions that were visited, and the classes and attribute names that they use."""

    def __init__(self, packages: set[str]) -> None:
        self.findings: list[str] = []
        self.tasks: list[Any] = []
        self.pending: deque[tuple[FunctionType, type | None]] = deque()
        self._packages = packages
        self._visited: dict[tuple[FunctionType, type | None], None] = {}
        self.classes: list[type] = []
        self._attributes: dict[str, None] = {}

    def is_user_code(self, value: Any) -> bool:
        """Whether a function, class or instance is of the machine's package, or of no library."""
        is_code = isinstance(value, FunctionType | MethodType | type)
        package = _package(value if is_code else type(value))
        path = getattr(sys.modules.get(package), "__file__", None) or ""
        return package in self._packages or not (_is_standard(package) or "-packages" in path)

    def add_class(self, cls: type) -> None:
        """Visit the special methods of a class whose instances the code may hold."""
        if cls not in self.classes and self.is_user_code(cls):
            self.classes.append(cls)
            skipped = (*_CONSTRUCTORS, "__annotate_func__", "__init_subclass__")
            special = [n for n in dir(cls) if n.startswith("__") and n not in skipped]
            for name in (*special, *self._attributes):
                self._visit_method(cls, name)

    def add_attribute(self, name: str) -> Any:
        """Visit the methods of this name. Return the class variable that it must be, if any."""
        if name not in self._attributes:
            self._attributes[name] = None
            for cls in list(self.classes):
                self._visit_method(cls, name)
        values = [inspect.getattr_static(cls, name, None) for cls in self.classes]
        if any(_is_field(cls, name) for cls in self.classes):
            return None
        return next((each for each in values if type(each) in _CONTAINER_TYPES), None)

    def defines(self, name: str, owner: type | None) -> bool:
        """Whether one of the user's classes, or the class of a method, has this attribute."""
        # A field without a default is not an attribute of its class.
        return any(hasattr(cls, name) for cls in self.classes) or any(
            _is_field(cls, name) or name in getattr(cls, "model_fields", ())
            for cls in (*self.classes, owner)
            if cls is not None
        )

    def find_set_iterations(self, requests: Iterable[type]) -> None:
        """Report the sets whose order the visited functions keep."""
        is_set: dict[str, bool] = {"model_fields_set": True}
        for cls in (base for each in (*self.classes, *requests) for base in each.__mro__):
            for name, annotation in inspect.get_annotations(cls).items():
                is_set[name] = is_set.get(name, True) and bool(
                    _SET_ANNOTATION.match(str(annotation))
                )
        set_fields = [name for name in is_set if is_set[name]]
        for function, _ in self._visited:
            if self.is_user_code(function):
                self.findings += [
                    f"{_place(function, line)}: {text} {_SET_ORDER}"
                    for line, text in find_set_iterations(function, set_fields)
                ]

    def _visit_method(self, cls: type, name: str) -> None:
        for base in cls.__mro__:  # an override may call ``super()``
            if not issubclass(type(member := vars(base).get(name)), type | dict | list | tuple):
                self.visit(member, cls)

    def visit(self, value: Any, owner: type | None = None) -> None:
        """Scan the user's code that using a value may run."""
        if _is_proxy(value):
            return
        if isinstance(value, MethodType):
            is_class_method = isinstance(value.__self__, type)
            self.visit(value.__func__, None if is_class_method else type(value.__self__))
        elif isinstance(value, staticmethod | classmethod):
            self.visit(value.__func__)
        elif isinstance(value, property):
            self.visit(value.fget, owner)
            self.visit(value.fset, owner)
        elif isinstance(value, partial | cached_property):
            self.visit(value.func, owner)
        elif isinstance(value, dict | list | tuple):  # a table of functions
            for each in list(value.values() if isinstance(value, dict) else value):
                if type(each) is FunctionType:
                    self.visit(each)
        elif isinstance(value, type):
            self.add_class(value)
            validators = getattr(value, "__pydantic_decorators__", None)
            names = [
                *_CONSTRUCTORS,
                *getattr(validators, "field_validators", ()),
                *getattr(validators, "model_validators", ()),
            ]
            for name in names if self.is_user_code(value) else ():
                self._visit_method(value, name)
        elif isinstance(value, FunctionType):
            if (value, owner) not in self._visited:
                self._visited[value, owner] = None
                self.visit(vars(value).get("__wrapped__"), owner)
                if self.is_user_code(value):
                    self.pending.append((value, owner))
        elif value is not None and not isinstance(value, ModuleType):
            self.add_class(type(value))
            self.visit(inspect.getattr_static(value, "__wrapped__", None), owner)


def _place(function: FunctionType, line: int | None) -> str:
    return f"{function.__code__.co_filename}, line {line}, in {function.__qualname__}"


def _is_field(cls: type, name: str) -> bool:
    return is_dataclass(cls) and any(each.name == name for each in fields(cls))


def _is_proxy(value: object) -> bool:
    """Whether even ``isinstance`` would run an object's code, as for a web framework's globals."""
    return any("__class__" in vars(each) for each in type(value).__mro__[:-1])


class _FunctionScan:
    """Follows the chains of names and attributes in one function, such as ``uuid.uuid4``."""

    def __init__(self, scan: _Scan, function: FunctionType, owner: type | None) -> None:
        self._scan, self._function, self._owner = scan, function, owner
        self._variables: dict[str, Any] = {}
        code = function.__code__
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            with suppress(ValueError):  # it is not assigned yet
                self._variables[name] = cell.cell_contents
        if owner is not None and code.co_argcount:
            self._variables[code.co_varnames[0]] = _SELF
        self._position = dis.Positions()
        self._task: Any = None  # a task function that the previous instruction has loaded
        self._module: Any = None  # the last one that was imported
        # The text of each expression that is shared between calls, by its start in the source.
        self._shared: dict[object, str] = {}
        self._loaded: dict[object, tuple[Any, str]] = {}  # likewise, what a call would call

    def run(self) -> None:
        """Scan the function and those that are nested in it."""
        codes = [self._function.__code__]
        for code in codes:
            codes += [each for each in code.co_consts if isinstance(each, CodeType)]
            value, text = None, ""
            for each in dis.get_instructions(code):
                if each.opname not in _IGNORED_OPERATIONS:
                    self._position = each.positions or dis.Positions()
                    value, text = self._step(each.opname, each.argval, value, text)
                    if text:
                        self._loaded[self._position.lineno, self._position.col_offset] = value, text

    def _report(self, text: str, advice: str) -> None:
        place = _place(self._function, self._position.lineno)
        self._scan.findings.append(f"{place}: {text} {advice}")

    def _step(self, operation: str, argument: Any, value: Any, text: str) -> tuple[Any, str]:
        """Return the value that an instruction loads if it is known, and its source text."""
        start = self._position.lineno, self._position.col_offset
        names = argument if isinstance(argument, tuple) else (argument,)
        task, self._task = self._task, None
        is_attribute = operation in ("LOAD_ATTR", "LOAD_METHOD")
        if task is not None and is_attribute and not argument.startswith("_"):
            if argument in ("enqueue", "options"):
                self._scan.tasks.append(task)
            elif argument == "call" or not hasattr(task, argument):
                self._report(f"{text}.{argument}", f"creates no task here: use {text}.enqueue(...)")
            return None, ""  # a worker runs it, not the command
        if task is not None and operation != "STORE_FAST":
            self._scan.visit(task)
        if operation in ("LOAD_ATTR", "LOAD_METHOD", "IMPORT_FROM"):
            owner = self._module if operation == "IMPORT_FROM" else value
            return self._load_attribute(owner, text, argument, start)
        if operation in ("LOAD_GLOBAL", "LOAD_NAME"):
            value = self._function.__globals__.get(argument, getattr(builtins, argument, None))
            return self._use(value, argument, start)
        if operation == "IMPORT_NAME":
            is_known = argument in _IMPORTED_ON_DEMAND
            self._module = import_module(argument) if is_known else sys.modules.get(argument)
            return sys.modules.get(argument.partition(".")[0]), argument
        if operation.startswith(("STORE_FAST", "STORE_DEREF")):
            self._variables[names[0]] = value
        if "LOAD_FAST" in operation or operation == "LOAD_DEREF":
            return self._use(self._variables.get(names[-1]), names[-1], None)
        if operation == "STORE_GLOBAL":
            self._report(argument, _SHARED)
        elif operation in ("STORE_ATTR", "STORE_SUBSCR", "DELETE_SUBSCR") and start in self._shared:
            self._report(self._shared[start], _SHARED)
        elif operation.startswith("CALL"):
            self._shared.pop(start, None)
            if operation == "CALL":
                self._check_call(start, argument)
        return None, ""

    def _check_call(self, start: object, argument_count: int) -> None:
        value, text = self._loaded.pop(start, (None, ""))
        name = text.rpartition(".")[2] if value is None else _qualified_name(value)
        if advice := _FORBIDDEN_BY_ARGUMENT_COUNT.get((name, argument_count)):
            self._report(f"{text}()", advice)

    def _load_attribute(self, owner: Any, text: str, name: str, start: Any) -> tuple[Any, str]:
        path = f"{text}.{name}".removeprefix(".")
        if (
            name in _MUTATING_METHODS
            and isinstance(owner, _CONTAINER_TYPES)
            and text in self._shared.values()
        ):
            self._report(text, _SHARED)
        elif name in _FILE_METHODS and not self._scan.defines(name, self._owner):
            self._report(path, _EFFECT)
        elif owner is object and name == "__setattr__" and not self._may_change_frozen_record():
            self._report(path, _FROZEN)
        if owner is None:
            value = self._scan.add_attribute(name)
        elif owner is _SELF:
            assert self._owner is not None
            value = (
                None
                if _is_field(self._owner, name)
                else inspect.getattr_static(self._owner, name, None)
            )
            self._scan.visit(value, self._owner)
            value = value if type(value) in _CONTAINER_TYPES else None
        elif isinstance(owner, ModuleType):
            value = vars(owner).get(name)
        elif isinstance(owner, type):
            value = getattr(owner, name, None)
        else:
            value = inspect.getattr_static(owner, name, None)
            if _is_proxy(value) or inspect.isroutine(value) or isinstance(value, property):
                self._scan.visit(value, type(owner))
                value = None
        return self._use(value, path, start)

    def _may_change_frozen_record(self) -> bool:
        """A record's own methods may, because the store then validates it after each call."""
        return self._owner in self._scan.classes or self._function.__name__ in _CONSTRUCTORS

    def _use(self, value: Any, text: str, start: Any) -> tuple[Any, str]:
        if value is None or value is _SELF or _is_proxy(value):
            return _SELF if value is _SELF else None, text
        if type(value).__name__ == "TaskFunction":  # of paxos.tasks, which is a higher layer
            self._task = value
            return value, text
        is_user_code = self._scan.is_user_code(value)
        is_shared = isinstance(value, _CONTAINER_TYPES) or (
            is_user_code and not inspect.isroutine(value)
        )
        if is_shared and start is not None and start[1] is not None:
            self._shared[start] = text
        items = list(value.values()) if type(value) is dict else []
        for each in (
            [] if is_user_code else [value, *(i for i in items if type(i) in _FUNCTION_TYPES)]
        ):
            advice = _find_advice(each)
            if advice and not (advice == _HASH and self._function.__name__ == "__hash__"):
                self._report(text, advice)
                return None, ""
        self._scan.visit(value)
        return value, text


_SELF = object()
"""Stands for the first argument of a method."""
