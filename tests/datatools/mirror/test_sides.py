"""An error of a mirror names the cluster that it came from, once."""

import pytest

from kvstore import Unavailable
from kvstore.datatools.mirror.sides import add_label, keep_label, label_errors, without_label


def test_the_innermost_label_stays():
    with pytest.raises(Unavailable) as raised, label_errors("source"), label_errors("target"):
        raise Unavailable("no leader")
    assert (str(raised.value), without_label(raised.value)) == ("target: no leader", "no leader")


def test_a_message_that_only_looks_labelled_gets_a_label():
    """A node may be named "source"."""
    assert str(add_label("target", Unavailable("source: no leader"))) == "target: source: no leader"


def test_a_reworded_error_gets_no_second_label():
    problem = add_label("target", Unavailable("no leader"))
    reworded = keep_label(problem, Unavailable(f"{problem}; giving up"))
    assert str(add_label("source", reworded)) == "target: no leader; giving up"
