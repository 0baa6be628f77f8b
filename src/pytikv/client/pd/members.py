"""The members of PD and their leader. No I/O.

Endpoints are `host:port`, `http://host:port` or `https://host:port`; the default port is 2379. The scheme must fit the
connection: `https` without TLS settings, or `http` with them, is a ConfigError. Members that announce such an address
are not used, so there is no fallback to plaintext.

`Members` starts with the endpoints and adds the members from `GetMembers`. Endpoints are kept, because they may be the
only reachable names. The first response fixes the cluster id, and a different id later raises `OtherCluster`.

If PD has one member, the address that responded is the leader's, whatever name the member announces, because that name
is often unreachable from outside a container or a port forward.

With forwarding, a known member that leads and has not responded in the search is reached through the member that named
it. That member passes a request on to the URL in its metadata. A new leader may not have been asked at all; then the
first test of the direct way ends the detour. Source: pd pkg/utils/grpcutil, server/grpc_service.go.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Final, NamedTuple

from pytikv.errors import ConfigError, ConnectionFailed
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.settings.url import full_endpoint
from pytikv.wire.request_headers import Metadata

_FORWARD_KEY: Final = "pd-forwarded-host"


class OtherCluster(ConfigError):
    """An address of PD belongs to another cluster than the client."""

    code = "ConfigError"


def other_cluster(address: str, found_id: int, own_id: int) -> OtherCluster:
    """Return the error for a response with another cluster id."""
    text = f"PD at {address} belongs to cluster {found_id}, this client to cluster {own_id}"
    return OtherCluster(f"{text}: check the PD endpoints")


def parse_endpoint(endpoint: str, *, uses_tls: bool) -> str:
    """Return `host:port` of an endpoint. Raises ConfigError for an invalid endpoint or a wrong scheme."""
    scheme, separator, rest = endpoint.strip().rpartition("://")
    if separator and scheme not in ("http", "https"):
        raise ConfigError(f"the PD endpoint {endpoint!r} has the unknown scheme {scheme!r}")
    if scheme == "https" and not uses_tls:
        raise ConfigError(f"the PD endpoint {endpoint!r} needs TLS: set the option tls (ca, cert, key)")
    if scheme == "http" and uses_tls:
        raise ConfigError(f"the PD endpoint {endpoint!r} is plaintext, but TLS is configured: use https")
    return full_endpoint(rest.rstrip("/"))


class Answer(NamedTuple):
    """The response of `asked` to GetMembers. `leader` is None if there is no usable leader."""

    asked: str
    cluster_id: int
    members: tuple[str, ...]
    leader: str | None
    note: str = ""
    """Why the leader cannot be used."""


class Way(NamedTuple):
    """How requests reach the leader: they go to `address`. If that is a follower, `metadata` names the leader."""

    leader: str
    address: str
    metadata: Metadata = ()

    def need_direct(self) -> str:
        """Return the leader's address, for a request that PD does not forward. Raises ConnectionFailed on a detour."""
        if self.metadata:
            raise ConnectionFailed(f"PD's leader {self.leader} cannot be reached, and PD does not forward this request")
        return self.leader


def read_answer(asked: str, response: pdpb.GetMembersResponse, *, uses_tls: bool) -> Answer:
    """Convert a response to an `Answer`. Never raises: unusable addresses are omitted."""
    cluster_id = response.header.cluster_id
    if response.header.HasField("error") and response.header.error.type:
        return Answer(asked, cluster_id, (), None, f"error: {response.header.error.message}")
    if len(response.members) == 1 and response.leader.member_id == response.members[0].member_id:
        return Answer(asked, cluster_id, (asked,), asked)
    addresses = (_first_usable(member.client_urls, uses_tls)[0] for member in response.members)
    leader, note = _first_usable(response.leader.client_urls, uses_tls)
    return Answer(asked, cluster_id, tuple(filter(None, addresses)), leader, note)


def _first_usable(urls: Iterable[str], uses_tls: bool) -> tuple[str | None, str]:
    """Return a member's address, or None and why it cannot be used as the leader."""
    note = "no leader is elected"
    for url in urls:
        try:
            return parse_endpoint(url, uses_tls=uses_tls), ""
        except ConfigError as error:
            note = str(error)
    return None, note


class Members:
    """The known members. Thread-safe, because each attribute is replaced as a whole."""

    def __init__(self, endpoints: Sequence[str], *, uses_tls: bool, cluster_id: int = 0) -> None:
        if isinstance(endpoints, str) or not endpoints:
            raise ConfigError("PD endpoints must be a list with at least one host:port")
        self.endpoints = tuple(dict.fromkeys(parse_endpoint(one, uses_tls=uses_tls) for one in endpoints))
        self.uses_tls = uses_tls
        self.known: tuple[str, ...] = ()
        self.way: Way | None = None
        """None while no leader is known."""
        self.cluster_id = cluster_id
        """0 until the first response."""
        self._searches = 0
        self._last_leader: tuple[str, ...] = ()  # empty until one is known

    def begin_search(self) -> int:
        """Return the `turn` for a search: how many others began since a leader was last found.

        A caller may only have time for one address, so searches must not all begin with a member that hangs.
        """
        self._searches += 1
        return self._searches - 1

    def candidates(self, turn: int = 0) -> list[str]:
        """Return the addresses to ask for the leader: the last leader, members, endpoints; rotated by `turn`."""
        addresses = list(dict.fromkeys((*self._last_leader, *self.known, *self.endpoints)))
        turn %= len(addresses)
        return addresses[turn:] + addresses[:turn]

    def take(self, answer: Answer, avoid: Collection[str] = ()) -> None:
        """Update the members from a response. Raises ConfigError if the response is from another cluster.

        A leader in `avoid` is reached through the member that responded.
        """
        self.check_cluster(answer.asked, answer.cluster_id)
        self.cluster_id = answer.cluster_id
        if answer.members:
            self.known = answer.members
        if answer.leader is not None:
            leader = answer.leader
            self._last_leader = (leader,)
            self.way = self._through(answer.asked, leader) if leader in avoid else Way(leader, leader)
            self._searches = 0

    def _through(self, follower: str, leader: str) -> Way:
        url = f"{'https' if self.uses_tls else 'http'}://{leader}"
        return Way(leader, follower, ((_FORWARD_KEY, url),))

    def check_cluster(self, asked: str, cluster_id: int) -> None:
        """Raise ConfigError if `asked` belongs to another cluster than this client."""
        if self.cluster_id and cluster_id != self.cluster_id:
            raise other_cluster(asked, cluster_id, self.cluster_id)

    def leader_failed(self, address: str) -> None:
        """Forget the way to the leader if it begins at `address`."""
        way = self.way
        if way is None or way.address != address:
            return
        self.way = None
        if way.metadata:
            # This follower may respond although it cannot reach the leader, so the others are asked first.
            self.known = (*(member for member in self.known if member != address), address)

    @staticmethod
    def check_same(answers: Sequence[Answer]) -> None:
        """Raise ConfigError if the endpoints belong to different clusters."""
        if len({answer.cluster_id for answer in answers}) > 1:
            shown = ", ".join(f"{answer.asked}: cluster {answer.cluster_id}" for answer in answers)
            raise ConfigError(f"the PD endpoints belong to different clusters ({shown})")
