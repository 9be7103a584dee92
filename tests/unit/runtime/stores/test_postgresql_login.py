"""PostgreSQL authentication and server certificate verification."""

from __future__ import annotations

import datetime
import ipaddress
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from ringcast.errors import ConfigError, StoreError
from ringcast.runtime.stores import store_at
from tests.postgresql_pair import said
from tests.servers import Server

PASSWORD = "p@s/s?w#o:r%d&=+ü"
RAW = "p@s/s?w#o:r%25d&=+ü"
ENCODED = "p%40s%2Fs%3Fw%23o%3Ar%25d%26%3D%2B%C3%BC"


def certificate(folder: Path) -> None:
    """Write a self-signed certificate for 127.0.0.1, and its key."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "postgresql")])
    now = datetime.datetime.now(datetime.UTC)
    made = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    (folder / "server.crt").write_bytes(made.public_bytes(serialization.Encoding.PEM))
    (folder / "server.key").write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    (folder / "server.key").chmod(0o600)


@pytest.fixture(scope="module")
def guarded(postgresql: Server) -> Iterator[tuple[str, Path]]:
    """The address and certificate of a TLS server that requires a password for one role."""
    data = Path(postgresql.command[postgresql.command.index("-D") + 1])
    certificate(data)
    if postgresql.user is not None:
        for name in ("server.crt", "server.key"):
            shutil.chown(data / name, postgresql.user)
    rules = data / "pg_hba.conf"
    before = rules.read_text()
    rules.write_text("host all guarded 127.0.0.1/32 scram-sha-256\n" + before)
    said(postgresql, "CREATE ROLE guarded LOGIN")
    said(postgresql, f"ALTER ROLE guarded PASSWORD '{PASSWORD}'")
    said(postgresql, "GRANT ringcast TO guarded")
    said(postgresql, "ALTER ROLE guarded SET role = ringcast")
    said(postgresql, "ALTER SYSTEM SET ssl = on")
    said(postgresql, "SELECT pg_reload_conf()")
    while said(postgresql, "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()") != "t":
        pass  # the server reads its settings a little later
    yield f"127.0.0.1:{postgresql.port}/postgres", data / "server.crt"
    rules.write_text(before)
    said(postgresql, "ALTER SYSTEM RESET ssl")
    said(postgresql, "SELECT pg_reload_conf()")
    said(postgresql, "DROP ROLE guarded")


@pytest.mark.parametrize(
    "address",
    [
        f"postgresql://guarded:{RAW}@PLACE",
        f"postgresql://guarded:{ENCODED}@PLACE?sslmode=require",
        f"postgresql://guarded:{ENCODED}@PLACE?sslmode=require&channel_binding=prefer",
        f"postgresql://PLACE?user=guarded&password={ENCODED}&ssl=true",
        f"postgresql://guarded:{ENCODED}@PLACE?ssl=require",
        f"postgresql://guarded:{ENCODED}@PLACE?sslaccept=strict&sslcert=ROOT",
        f"postgresql://guarded:{ENCODED}@PLACE?sslmode=verify-ca&sslrootcert=ROOT",
        f"postgresql://guarded:{ENCODED}@PLACE?sslmode=verify-full&sslrootcert=ROOT",
        f"postgresql://guarded:{ENCODED}@PLACE?sslmode=require&channel_binding=require&sslrootcert=ROOT",
    ],
)
async def test_the_right_password_logs_in(guarded: tuple[str, Path], address: str) -> None:
    place, root = guarded
    store = store_at(address.replace("PLACE", place).replace("ROOT", str(root)))
    await store.open()
    await store.close()
    assert store.name == f"postgresql://{place}"


async def test_the_environment_and_a_file_may_have_the_password(
    guarded: tuple[str, Path], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    place, _ = guarded
    with monkeypatch.context() as patch:
        patch.setenv("PGPASSWORD", PASSWORD)
        store = store_at(f"postgresql://guarded@{place}")
        await store.open()
        await store.close()
    passwords = tmp_path / "passwords"
    passwords.write_text(f"*:*:*:guarded:{PASSWORD}\n")
    passwords.chmod(0o600)
    store = store_at(f"postgresql://guarded@{place}?passfile={passwords}")
    await store.open()
    await store.close()


@pytest.mark.parametrize(
    ("address", "why"),
    [
        ("postgresql://guarded:hidden@PLACE", "password authentication failed"),
        (f"postgresql://guarded:{ENCODED}@PLACE?sslmode=verify-full&sslrootcert=system", "certificate verify failed"),
        (f"postgresql://guarded:{ENCODED}@PLACE?sslmode=verify-full", "certificate verify failed"),
        (f"postgresql://guarded:{ENCODED}@PLACE?sslmode=require&channel_binding=require", "certificate verify failed"),
    ],
)
async def test_a_failed_login_is_reported_without_the_password(
    guarded: tuple[str, Path], address: str, why: str
) -> None:
    store = store_at(address.replace("PLACE", guarded[0]))
    with pytest.raises((StoreError, ConfigError), match=why) as caught:
        await store.open()
    error: BaseException | None = caught.value
    while error is not None:
        assert not any(word in repr(error) for word in ("hidden", PASSWORD, ENCODED, "p@s"))
        error = error.__cause__ or error.__context__


async def test_the_certificate_is_checked_against_the_name_and_not_its_address(guarded: tuple[str, Path]) -> None:
    place, root = guarded
    address = f"postgresql://guarded:{ENCODED}@{place.replace('127.0.0.1', 'localhost')}?sslrootcert={root}"
    store = store_at(f"{address}&sslmode=verify-ca")
    await store.open()
    await store.close()
    with pytest.raises((ConfigError, StoreError), match="not valid for 'localhost'"):
        await store_at(f"{address}&sslmode=verify-full").open()
