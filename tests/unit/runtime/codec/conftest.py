"""Codecs without and with pickle."""

import pytest

from ringcast.runtime.codec.codec import Codec
from tests.unit.runtime.codec.samples import make_codec


@pytest.fixture
def codec() -> Codec:
    return make_codec()


@pytest.fixture
def pickling() -> Codec:
    return make_codec(allow_pickle=True)
