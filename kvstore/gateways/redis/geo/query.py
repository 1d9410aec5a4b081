"""Parses the arguments of GEOSEARCH, GEORADIUS and their variants."""

from typing import Final

from kvstore.gateways.redis.core.numbers import parse_float, parse_int
from kvstore.gateways.redis.core.replies import RedisError, syntax_error
from kvstore.gateways.redis.geo.areas import SearchArea
from kvstore.gateways.redis.geo.members import parse_position, parse_unit_m
from kvstore.gateways.redis.geo.positions import Position, position_of
from kvstore.gateways.redis.structures.sorted_set import SortedSet

_DETAILS: Final = (b"WITHDIST", b"WITHHASH", b"WITHCOORD")


class GeoQuery:
    """A search among `members` by the command `command`."""

    def __init__(self, command: str, members: SortedSet) -> None:
        self.command = command
        self.members = members
        self.unit_m = 1.0
        self.details: set[bytes] = set()
        """The options that add to each result: WITHDIST, WITHHASH and WITHCOORD."""
        self.order = b""
        """ASC, DESC or empty."""
        self.limit: int | None = None
        self.takes_any = False
        """Whether the search stops at `limit` matches, instead of returning the nearest ones."""
        self.destination: bytes | None = None
        self.stores_distances = False
        self._origin = b""
        """The option that gave the center: FROMMEMBER or FROMLONLAT."""
        self._shape = b""
        """The option that gave the size: BYRADIUS or BYBOX."""
        self._center = Position(0, 0)
        self._half_width = self._half_height = 0.0

    @property
    def area(self) -> SearchArea:
        """The area to search."""
        width_m, height_m = self._half_width * self.unit_m, self._half_height * self.unit_m
        return SearchArea(self._center, width_m, height_m, self._shape == b"BYBOX")

    async def center_on_member(self, member: bytes) -> None:
        """Makes `member` the center. It must exist, unless the sorted set does not."""
        self._origin = b"FROMMEMBER"
        if member in (scores := await self.members.scores([member])):
            self._center = position_of(scores[member])
        elif self.members:
            raise RedisError("ERR could not decode requested zset member")

    def parse_center(self, longitude: bytes, latitude: bytes) -> None:
        """Parses the position of the center."""
        self._origin, self._center = b"FROMLONLAT", parse_position(longitude, latitude)

    def parse_radius(self, radius: bytes, unit: bytes) -> None:
        """Parses the size of a circle."""
        self._half_width = self._half_height = parse_float(radius, "ERR need numeric radius")
        if self._half_width < 0:
            raise RedisError("ERR radius cannot be negative")
        self._shape, self.unit_m = b"BYRADIUS", parse_unit_m(unit)

    def _parse_box(self, width: bytes, height: bytes, unit: bytes) -> None:
        self._half_width = parse_float(width, "ERR need numeric width") / 2
        self._half_height = parse_float(height, "ERR need numeric height") / 2
        if min(self._half_width, self._half_height) < 0:
            raise RedisError("ERR height or width cannot be negative")
        self._shape, self.unit_m = b"BYBOX", parse_unit_m(unit)

    async def parse_options(self, words: list[bytes]) -> None:
        """Parses the options, and checks that they fit together."""
        is_search, index = self.command.startswith("GEOSEARCH"), 0
        while index < len(words):
            option, following = words[index].upper(), words[index + 1 : index + 4]
            used = self._parse_common_option(option, following)
            if used is None and is_search:
                used = await self._parse_search_option(option, following)
            elif used is None:
                used = self._parse_store_option(option, following)
            index += 1 + used
        self._check(is_search=is_search)

    def _parse_common_option(self, option: bytes, following: list[bytes]) -> int | None:
        """Returns how many of the `following` words the option uses, or None for another option."""
        if option in _DETAILS:
            self.details.add(option)
        elif option in (b"ASC", b"DESC"):
            self.order = option
        elif option == b"ANY":
            self.takes_any = True
        elif option == b"COUNT" and following:
            self.limit = parse_int(following[0])
            if self.limit <= 0:
                raise RedisError("ERR COUNT must be > 0")
            return 1
        else:
            return None
        return 0

    async def _parse_search_option(self, option: bytes, following: list[bytes]) -> int:
        match option, following:
            case b"FROMMEMBER", [member, *_] if self._origin in (b"", option):
                await self.center_on_member(member)
                return 1
            case b"FROMLONLAT", [longitude, latitude, *_] if self._origin in (b"", option):
                self.parse_center(longitude, latitude)
                return 2
            case b"BYRADIUS", [radius, unit, *_] if self._shape in (b"", option):
                self.parse_radius(radius, unit)
                return 2
            case b"BYBOX", [width, height, unit] if self._shape in (b"", option):
                self._parse_box(width, height, unit)
                return 3
            case b"STOREDIST", _ if self.destination is not None:
                self.stores_distances = True
                return 0
        raise syntax_error()

    def _parse_store_option(self, option: bytes, following: list[bytes]) -> int:
        if option not in (b"STORE", b"STOREDIST") or not following or self.command.endswith("_RO"):
            raise syntax_error()
        self.destination, self.stores_distances = following[0], option == b"STOREDIST"
        return 1

    def _check(self, *, is_search: bool) -> None:
        if self.destination is not None and self.details:
            culprit = self.command if is_search else "STORE option in GEORADIUS"
            problem = f"{culprit} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
        elif is_search and not self._origin:
            problem = f"exactly one of FROMMEMBER or FROMLONLAT can be specified for {self.command}"
        elif is_search and not self._shape:
            problem = f"exactly one of BYRADIUS and BYBOX can be specified for {self.command}"
        elif self.takes_any and self.limit is None:
            problem = "the ANY argument requires COUNT argument"
        else:
            return
        raise RedisError(f"ERR {problem}")
