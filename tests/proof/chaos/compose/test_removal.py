"""The cleanup after a build removes only the images that this build has added."""

import json

import pytest

from kvstore.proof.chaos.compose import removal

BASE, OWN, LATE, USERS = ("a" * 12, "b" * 12, "c" * 12, "d" * 12)
PARENTS = {OWN: BASE, LATE: OWN, USERS: BASE}


@pytest.mark.parametrize(("logged", "removed"), [([BASE], []), ([BASE, OWN], [LATE, OWN])])
def test_an_image_that_the_user_builds_on_the_same_base_stays(
    monkeypatch, tmp_path, logged, removed
):
    def docker(command, *words):
        if command == "images":
            return "\n".join([BASE, *PARENTS])
        return json.dumps([{"Parent": f"sha256:{PARENTS[words[-1]]}", "RepoTags": []}])

    monkeypatch.setattr(removal, "docker", docker)
    (tmp_path / "earlier-images").write_text(BASE)
    log = "".join(f" ---> {each}\n" for each in logged)
    assert removal._intermediate_images(log, tmp_path) == removed
