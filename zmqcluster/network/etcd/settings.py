"""``Etcd``: where an etcd cluster is, and how to log in."""

from collections.abc import Iterable
from ssl import SSLContext
from urllib.parse import urlsplit

from zmqcluster.errors import ConfigError


class Etcd:
    """The address and credentials of an etcd v3 cluster, for ``StrongRegistry`` and ``EtcdDiscovery``. Requires the
    extra ``zmqcluster[etcd]``.

    Example::

        zc.Etcd(["https://etcd-0:2379", "https://etcd-1:2379", "https://etcd-2:2379"], user="app", password=secret)

    Args:
        endpoints: The URLs of the etcd members, as a list or as one comma-separated string. The default scheme is
            https if ``password`` or ``ssl`` is given, and otherwise http.
        prefix: The prefix of all keys. Clusters that share an etcd need different prefixes. Defaults to
            ``"zmqcluster/"``.
        user: The user name, if etcd requires a login.
        password: The password of that user.
        ssl: An ``SSLContext`` for https. It is needed if the host does not trust the authority that signed etcd's
            certificate, or if etcd requires a client certificate.
    Raises:
        ConfigError: No endpoint is given, an endpoint is not a URL with a port, only one of ``user`` and ``password``
            is given, or the extra is not installed.
    """

    __slots__ = ("endpoints", "password", "prefix", "ssl", "user")

    def __init__(
        self,
        endpoints: str | Iterable[str],
        *,
        prefix: str = "zmqcluster/",
        user: str = "",
        password: str = "",
        ssl: SSLContext | None = None,
    ) -> None:
        texts = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        scheme = "https" if password or ssl is not None else "http"
        self.endpoints = tuple(dict.fromkeys(_url(text, scheme) for text in texts))
        if not self.endpoints:
            raise ConfigError("Etcd needs at least one endpoint, such as http://10.0.0.1:2379")
        if not isinstance(prefix, str):
            raise ConfigError(f"the prefix of Etcd is a string, not {prefix!r}")
        if bool(user) != bool(password):
            raise ConfigError("Etcd takes a user and a password, or neither")
        self.prefix = prefix
        self.user = user
        self.password = password
        self.ssl = ssl
        try:  # now, because it takes 0.2 s, which would block the event loop
            from zmqcluster.network.etcd.client import EtcdClient  # noqa: F401
        except ModuleNotFoundError as error:
            raise ConfigError(f"Etcd needs {error.name}: pip install 'zmqcluster[etcd]'") from None

    def __repr__(self) -> str:
        return f"Etcd({list(self.endpoints)}, prefix={self.prefix!r})"


def _url(endpoint: str, default_scheme: str) -> str:
    """Return ``endpoint`` as scheme://host:port."""
    try:
        text = endpoint.strip()
        url = urlsplit(text if "://" in text else f"{default_scheme}://{text}")
        is_plain = url.path in ("", "/") and not url.query and not url.fragment and url.username is None
        if url.scheme in ("http", "https") and url.hostname and url.port and is_plain:
            return f"{url.scheme}://{url.netloc}"
    except (AttributeError, ValueError):
        pass  # not a string, or the port is not a number
    if "@" in str(endpoint):  # it may contain a password, so it is not shown
        raise ConfigError("an endpoint of Etcd is a URL such as http://10.0.0.1:2379, without a login: pass user=")
    raise ConfigError(f"an endpoint of Etcd is a URL such as http://10.0.0.1:2379, not {endpoint!r}")
