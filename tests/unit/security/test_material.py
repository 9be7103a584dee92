"""The key material with which a process authenticates."""

import os
import ssl
from pathlib import Path

import pytest

from ringcast.security.authority import OwnKey
from ringcast.security.channels import LINKS
from ringcast.security.identity import NODE, Identity, identity_of
from ringcast.security.material import FromSecret
from ringcast.security.secret import Secret, new_key
from ringcast.security.trust import Trust

DAY = 24 * 3600


def test_a_certificate_is_for_a_day_and_renewed_after_half_of_it() -> None:
    now = 1_800_000_000.0
    made = FromSecret(Secret((new_key(1),)).render().encode(), None).material("shop", "a", OwnKey(), now)
    assert identity_of(ssl.PEM_cert_to_DER_cert(made.leaf.certificate.decode())).until == now + DAY
    assert made.renew_at == now + DAY / 2


@pytest.mark.parametrize("has_memory_files", [True, False])
def test_a_key_touches_disk_at_most_briefly_in_a_private_file(
    has_memory_files: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if has_memory_files and not hasattr(os, "memfd_create"):
        pytest.skip("there are no files in memory here")
    files = list[tuple[Path, int]]()
    load = ssl.SSLContext.load_cert_chain

    def watched(context: ssl.SSLContext, file: str) -> None:
        files.append((Path(file), os.stat(file).st_mode & 0o777))
        load(context, file)

    monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", watched)
    if not has_memory_files:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    trust = Trust.found(Secret((new_key(1),)).render().encode(), "shop", node_id="a")
    assert trust.serving(LINKS) is not None
    [(file, mode)] = files
    if has_memory_files:
        assert file.parent == Path("/proc/self/fd")
    else:
        assert mode == 0o600
        assert not file.exists()


def test_a_certificate_name_covers_itself_and_dotted_suffixes_and_a_star_covers_all() -> None:
    def speaks(name: str) -> list[str]:
        return [
            one for one in ("web", "web.3f2a", "website", "other") if Identity(NODE, "c", name, b"").speaks_for(one)
        ]

    assert speaks("web") == ["web", "web.3f2a"]
    assert speaks("*") == ["web", "web.3f2a", "website", "other"]
