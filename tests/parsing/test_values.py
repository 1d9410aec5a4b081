"""Parsing of addresses and sizes; the error for an invalid one says what to write."""

import pytest

from kvstore.client.dispatch.core import parsed_endpoints
from kvstore.errors import InvalidArgument
from kvstore.parsing.values import checked_address, parse_size


@pytest.mark.parametrize(
    "text", ["127.0.0.1:7001", "n1.store.example:1", "[::1]:65535", "[fe80::1%eth0]:7001", "n_1:7"]
)
def test_valid_addresses_are_accepted_unchanged(text: str) -> None:
    assert checked_address(text) == text


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("http://store:7001", "write store:7001"),
        ("HTTP://store:7001/", "write store:7001"),
        ("https://store:7001", "write store:7001; TLS is turned on by its own options"),
        ("grpc://user@store:7001/path?a=1", "write store:7001"),
        ("store:7001/path", "write store:7001"),
        ("http://[::1]:7001", "write [::1]:7001"),
        ("n1=store:7001", "write store:7001"),
        ("store", "write store:7001"),
        ("store:", "write store:7001"),
        (":7002", "write 127.0.0.1:7002"),
        ("7002", "write 127.0.0.1:7002"),
        ("::1", "write [::1]:7001"),
        ("[::1]", "write [::1]:7001"),
        ("2001:db8::5", "write [2001:db8::5]:7001"),
        ("::1:7002", "write [::1]:7002"),
        ("store:port", "write 127.0.0.1:7001, for example"),
        ("a:b:c", "write 127.0.0.1:7001, for example"),
        ("[store:7001", "write 127.0.0.1:7001, for example"),
        ("store:७००१", "write 127.0.0.1:7001, for example"),
        ("", "write 127.0.0.1:7001"),
    ],
)
def test_an_invalid_address_is_refused_with_a_suggestion(text: str, advice: str) -> None:
    with pytest.raises(ValueError, match="is not host:port") as caught:
        checked_address(text)
    assert str(caught.value) == f"{text!r} is not host:port; {advice}"


@pytest.mark.parametrize(
    "endpoints",
    ["a:1,b:2", "a:1, b:2", "a:1;b:2", "a:1 b:2,", " a:1,,b:2 ", "a:1,b:2,a:1", ["a:1 ", "b:2,"]],
)
def test_endpoint_lists_accept_various_separators(endpoints: str | list[str]) -> None:
    assert parsed_endpoints(endpoints) == ("a:1", "b:2")


def test_a_url_as_endpoint_is_refused_with_a_suggestion() -> None:
    with pytest.raises(InvalidArgument, match="'http://a:1' is not host:port; write a:1"):
        parsed_endpoints("http://a:1")


@pytest.mark.parametrize("endpoints", ["", ",", [], ["", " "]])
def test_an_empty_endpoint_list_is_refused(endpoints: str | list[str]) -> None:
    with pytest.raises(InvalidArgument, match="0 endpoints"):
        parsed_endpoints(endpoints)


@pytest.mark.parametrize("port", ["0", "70000", "1" * 5000])
def test_a_port_out_of_range_is_reported(port: str) -> None:
    with pytest.raises(ValueError, match=f"has port {port}; ports are 1 to 65535"):
        checked_address(f"store:{port}")


@pytest.mark.parametrize(
    ("text", "size"),
    [
        ("0", 0),
        ("4096", 4096),
        ("64KiB", 65536),
        ("64k", 65536),
        ("2MiB", 1 << 21),
        ("1G", 1 << 30),
        ("512Mi", 1 << 29),
        ("2 TiB ", 1 << 41),
        ("100B", 100),
    ],
)
def test_sizes_are_bytes_or_have_a_binary_unit(text: str, size: int) -> None:
    assert parse_size(text) == size


@pytest.mark.parametrize("text", ["", "MiB", "1.5M", "64MB", "5 apples", "²"])
def test_an_invalid_size_is_refused_with_examples(text: str) -> None:
    with pytest.raises(ValueError, match="such as 4096, 64KiB or 1GiB"):
        parse_size(text)
