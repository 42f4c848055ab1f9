"""Zero-copy model access by other users, with the packaged service's settings."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

import cairn_kv
from cairn_kv import _nodes

ROOT = Path(__file__).parents[3]
READER = """
import cairn_kv, os, sys
# The other user may be unable to read the modules that a first use imports.
cairn_kv.connect(sys.argv[1]).model("tiny").open().files["weights"].buffer
os.setgroups([*map(int, sys.argv[2:])])
os.setgid(65534)
os.setuid(65534)
with cairn_kv.connect(sys.argv[1]).model("tiny").open() as version, version.directory() as path:
    assert version.files["weights"].buffer == (path / "weights").read_bytes() == b"123"
    print(os.stat(path / "weights")[1:3], end="")
"""


def _read(url: str, *groups: int) -> subprocess.CompletedProcess[str]:
    words = [sys.executable, "-c", READER, url, *map(str, groups)]
    return subprocess.run(words, capture_output=True, text=True, timeout=120)


@pytest.mark.skipif(os.getuid() != 0, reason="needs root")
def test_the_group_maps_in_place_and_others_are_warned(tmp_path: Path) -> None:
    text = "".join(
        (ROOT / "packaging" / name).read_text() for name in ("cairn.service", "cairn.env")
    )
    shipped = dict(re.findall(r"^#?(\w+)=(.*)$", text, re.MULTILINE))
    page = (ROOT / "docs/guides/zero-copy-arrays.md").read_text()
    for name in ("CAIRN_UNIXSOCKET", "CAIRN_UNIXSOCKETPERM"):
        assert f"{name}={shipped[name]}\n" in page
    with tempfile.TemporaryDirectory() as runtime:
        tmp_path.chmod(int(shipped["StateDirectoryMode"], 8))
        os.chmod(runtime, int(shipped["RuntimeDirectoryMode"], 8))
        name = Path(shipped["CAIRN_UNIXSOCKET"]).relative_to(f"/run/{shipped['RuntimeDirectory']}")
        socket = f"{runtime}/{name}"
        options = ["--unixsocket", socket, "--unixsocketperm", shipped["CAIRN_UNIXSOCKETPERM"]]
        with (
            cairn_kv.server(tmp_path, options=[*options, "--memory", "256mb"]) as url,
            cairn_kv.connect(url) as client,
        ):
            client.model("tiny").load("v1", {"weights": b"123"})
            client.model("tiny").switch("v1")
            files = {str(file.stat()[1:3]) for file in (tmp_path / "artifacts").rglob("*")}
            for way in (url, f"unix://{socket}"):
                member = _read(way, os.getgid())
                assert (member.stderr, member.stdout in files) == ("", True)
            stranger = _read(url)
            assert (stranger.returncode, stranger.stdout in files) == (0, False)
            assert re.search(f"gets copies .*{socket}", stranger.stderr)
            assert "Permission denied" in _read(f"unix://{socket}").stderr


def test_a_container_is_warned_once(
    caplog: pytest.LogCaptureFixture, near_url: str, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_nodes, "_THIS_MACHINE", ())
    monkeypatch.setattr(_nodes, "_CONTAINER_MARKS", (__file__,))
    with cairn_kv.connect(near_url) as client:
        client.put_artifact(prefix, b"123")
        copies = [client.artifact(prefix) for _ in range(2)]
    assert caplog.text.count("in a container") == 1
    assert all(copy.buffer == b"123" for copy in copies)
