"""The models, the code and docs/internals/protocols.md name the same bugs and functions."""

import re

from tests.docs.test_protocols import EVIDENCE, PAGE, catalogue
from tests.models.check import read_models
from tests.models.spin import FOLDER, outcomes_of, switches_of
from tools.mutants.planting import read_sources

MODELS = sorted(FOLDER.glob("*.pml"))
SWITCHES = {bug for model in MODELS for bug in switches_of(model)}

NOT_ON_THE_PAGE = {
    "The page names another planted bug of the same function.": """
        get-ignores-intents scan-ignores-hidden-keys unlock-hides-a-key-unnoticed
        snapshot-ignores-the-term
    """,
    "These break a supporting step, for which the page names no function.": """
        success-rolled-back client-forgets-before-resolving absent-keys-not-confirmed
        rereads-at-one-revision-count-as-one new-session-although-maybe-applied
        snapshot-pause-does-not-drain snapshot-opens-before-all-have-paused
        snapshot-opens-early-beside-transactions snapshot-resumes-before-all-have-opened
        snapshot-ignores-the-pause-id range-revives-expired-keys
    """,
}


def test_the_switches_are_the_planted_bugs_of_the_modeled_invariants():
    named = {
        each.mutant for each in EVIDENCE if re.fullmatch(r"[EST]\d+|X2|F[345]", each.invariant)
    }
    assert named <= SWITCHES
    assert SWITCHES - named == set(" ".join(NOT_ON_THE_PAGE.values()).split())


def test_each_switch_is_also_planted_in_the_code():
    assert SWITCHES - catalogue().keys() == set()


def test_each_model_has_bounds_outcomes_and_a_link():
    assert sorted(each.path for each in read_models().values()) == MODELS
    for model in MODELS:
        assert outcomes_of(model)
        assert f"(../../tests/models/{model.name})" in PAGE


def test_the_methods_and_fields_that_the_models_name_exist():
    text = "".join(model.read_text() for model in MODELS)
    named = set(re.findall(r"\b([A-Z][a-z]\w+)\.(\w+)", text))
    assert named
    for source in read_sources().values():
        for body in source.split("\nclass ")[1:]:
            owner = re.match(r"\w+", body)[0]
            members = [name for its_owner, name in named if its_owner == owner]
            named -= {(owner, name) for name in members if re.search(rf"\b{name}[(:]", body)}
    assert named == set()
