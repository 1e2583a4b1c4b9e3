"""The ``self`` of a stream's generator: an object that shares the server's attributes, and is also a handle to it.

Durable attributes are the exception. They are read from the settled state, and cannot be assigned.
"""

from inspect import ismemberdescriptor
from typing import Any, NoReturn

from zmqcluster.ids import Pid
from zmqcluster.otp.gen_server import GenServer, Handle
from zmqcluster.otp.server.durability import StreamState

VIEW_CLASS = "_view_class"  # attribute of a server class, from its first stream on


def view_of(server: GenServer, pid: Pid, settled: StreamState | None) -> Any:
    cls = type(server)
    if VIEW_CLASS not in vars(cls):
        setattr(cls, VIEW_CLASS, _view_class(cls))
    view = object.__new__(vars(cls)[VIEW_CLASS])
    view.__dict__ = server.__dict__
    view._dest, view._viewed_server, view._settled_state = pid, server, settled
    return view


def is_view(handle: object) -> bool:
    return hasattr(type(handle), "_viewed_server")


def _view_class(cls: type[GenServer]) -> type[Any]:
    members: dict[str, Any] = {
        name: _shared_slot(name)
        for each in cls.__mro__
        for name, member in vars(each).items()
        if ismemberdescriptor(member) and name != "_dest"
    }
    if cls._durable is not None:
        members |= {name: _durable_attribute(name) for name in cls._durable.attribute_names}
    members |= {"__slots__": ("_settled_state", "_viewed_server"), "__getattr__": _missing}
    return type(
        cls.__name__, (cls, Handle), {"__module__": cls.__module__, "__qualname__": cls.__qualname__, **members}
    )


def _shared_slot(name: str) -> property:
    return property(
        lambda view: getattr(view._viewed_server, name), lambda view, value: setattr(view._viewed_server, name, value)
    )


def _durable_attribute(name: str) -> property:
    def refuse(view: Any, *_: object) -> None:
        raise view._settled_state.refusal(name)

    return property(lambda view: view._settled_state.read(name), refuse, refuse)


def _missing(view: object, name: str) -> NoReturn:
    raise AttributeError(f"{type(view).__name__!r} object has no attribute {name!r}", name=name, obj=view)
