"""File and session storage without the frameworks, which tests/rigs/libraries covers."""

from __future__ import annotations

from typing import Any

import pytest

import cairn_kv
from cairn_kv import _files
from cairn_kv._files import Volume
from cairn_kv._sessions import Project
from cairn_kv._steps import run

from .conftest import Overtaken
from .cut import Proxy


def count(summary: int | None, entries: list[Any]) -> int:
    return (summary or 0) + len(entries)


@pytest.mark.parametrize("page", [1, 2, 1000])
def test_paths_are_listed_over_pages(
    url: str, prefix: str, page: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_files, "_PATHS_AT_ONCE", page)
    client, volume = cairn_kv.connect(url), Volume(prefix, "v")
    paths = ["/a", "/a.txt", "/a/b/c", "/a/d", "/a/\U0001f375", "/a0", "/{*}"]
    for path in paths:
        run(client, volume.write(path, b"1 2 \0\xff"))
    assert run(client, volume.paths("")) == paths
    assert run(client, volume.paths("/a/")) == paths[2:5]
    assert run(client, volume.paths("/", is_shallow=True)) == ["/a", "/a.txt", "/a/", "/a0", "/{*}"]
    run(client, volume.delete(paths[1:]))
    assert [(one.path, one.size_bytes) for one in run(client, volume.stat(paths))] == [("/a", 6)]
    assert run(client, volume.paths("")) == ["/a"]


def test_an_edit_counts_once_and_replaces_only_its_file(url: str, prefix: str) -> None:
    client, volume = cairn_kv.connect(url), Volume(prefix, "v")
    run(client, volume.write("/f", b""))
    first = run(client, volume.read(["/f"]))["/f"]
    with Proxy(url) as proxy, cairn_kv.connect(proxy.url) as cut:
        proxy.cut_next_script(lambda: run(client, volume.write("/f", b"third")))
        assert run(cut, volume.write("/f", b"second", replacing=first))
        assert proxy.cuts == 1
    assert not run(client, volume.write("/f", b"late", replacing=first))
    last = run(client, volume.read(["/f"]))["/f"]
    assert (last.content, last.created_us) == (b"third", first.created_us)


@pytest.mark.parametrize("subpath", ["", "agent"])
def test_entries_count_once_beside_another_writer(url: str, prefix: str, subpath: str) -> None:
    client, project = Overtaken.from_url(url), Project(prefix, "p")
    a, b, c, title = {"uuid": "a"}, {"uuid": "b"}, {"uuid": "c"}, {"title": "half a pair \ud83c"}
    for mine, other in (([a, b, b], [a]), ([title], [c])):
        steps = project.append("s", subpath, other, count)
        client.meanwhile = lambda steps=steps: run(client, steps)
        run(client, project.append("s", subpath, mine, count))
    with Proxy(url) as proxy, cairn_kv.connect(proxy.url) as cut:
        proxy.cut_next_script()
        run(cut, project.append("s", subpath, [title], count))
        assert proxy.cuts == 1
    assert run(client, project.load("s", subpath)) == [a, b, c, title, title]
    assert [one.summary for one in run(client, project.sessions())] == ([] if subpath else [5])
    client.meanwhile = lambda: run(client, project.append("s", "late", [a], count))
    run(client, project.delete("s", ""))
    assert [key for key in client.keys(f"{prefix}*") if b":write:" not in key] == []
