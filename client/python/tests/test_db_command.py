"""`cairn db`."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

import cairn_kv
from cairn_kv import Client

from .conftest import free_port
from .terminal import Tool


@pytest.fixture
def db(near_url: str) -> Tool:
    return Tool("db", "--url", near_url)


def test_the_manual_prints_what_it_says(db: Tool, near: Client) -> None:
    page = (Path(__file__).parents[3] / "docs/guides/agent-memory.md").read_text()
    block = page.split("## Branch, review and merge")[1].split("```")[1]
    steps = re.findall(r"\$ (redis-cli|cairn db) (.*)\n([^$]*)", block)
    assert len(steps) == 5
    for program, line, printed in steps:
        if program == "cairn db":
            assert db.text(*line.split()) == printed
        else:
            assert f"(integer) {near.execute_command(*line.split())}\n" == printed


def test_a_rollback_can_be_undone(db: Tool, near_url: str, prefix: str) -> None:
    with cairn_kv.connect(f"{near_url}/{prefix}") as own:
        for name in "AB":
            own.set("plan", name)
            db("snapshot", prefix, name)
        own.set("plan", "C")
        assert [entry["name"] for entry in db("log", prefix)["log"]] == ["B", "A"]
        for states, (old, new) in {"": "BC", "A": "AC", "AB": "AB"}.items():
            assert db("diff", prefix, *states)["keys"][0]["parts"] == [{"old": old, "new": new}]
        undo = db("rollback", prefix, "A")["undo"]
        assert own.get("plan") == b"A"
        assert "NOSUCHSNAPSHOT" in db.refusal("rollback", prefix, "typo")
        db("drop", prefix, db("rollback", prefix, undo)["undo"])
        assert own.get("plan") == b"C"
        db("drop", prefix, undo)
        own.execute_command("CAIRN.DB", "SET", "KEEP", 2)
        assert db("rollback", prefix, "A")["undo"] is None
        assert (own.get("plan"), db("info", prefix)["snapshots"]) == (b"A", 2)
        assert "--yes" in db.refusal("forget", prefix)
        db("forget", prefix, "--yes")
        assert own.dbsize() == 0


@pytest.mark.parametrize(("side", "tea"), [("--ours", b"1"), ("--theirs", b"2")])
def test_conflicts_are_listed(db: Tool, near: Client, prefix: str, side: str, tea: bytes) -> None:
    branch = db("branch", prefix, "run")["branch"]
    near.execute_command("CAIRN.IN", prefix, "HSET", "cart", "tea", 1)
    near.execute_command("CAIRN.IN", branch, "HSET", "cart", "tea", 2)
    assert [entry["name"] for entry in db("list", prefix)["databases"]] == [prefix, branch]
    assert db("list", prefix, "--limit", 1)["has_more"]
    assert db.text("diff", branch, "--against", prefix, "--name-only") == "changed cart\n"
    assert db("merge", branch, code=1)["conflicts"] == [
        {"key": "cart", "kind": "field", "part": "tea"}
    ]
    assert not db("merge", branch, side, "--dry-run", "--forget")["is_merged"]
    assert db("merge", branch, side, "--forget")["is_merged"]
    assert near.execute_command("CAIRN.IN", prefix, "HGET", "cart", "tea") == tea
    assert db("log", prefix) == {"log": []}


def test_any_bytes_stay_text(db: Tool, near: Client, prefix: str) -> None:
    long = "é" * 50_000
    near.execute_command("CAIRN.IN", prefix, "SET", "long", long + "a")
    db("snapshot", prefix, "s")
    near.execute_command("CAIRN.IN", prefix, "MSET", b"\xff", "\x1b[2J\n", "long", long + "b")
    cut, binary = db("diff", prefix)["keys"]
    assert cut["parts"] == [{"old": "é" * 10 + "a", "new": "é" * 10 + "b", "is_cut": True}]
    assert (binary["key"], binary["parts"]) == ({"hex": "ff"}, [{"new": "\x1b[2J\n"}])
    assert db.text("diff", prefix).endswith("added 0xff\n  + \\u{1b}[2J\\n\n")


def test_the_flags_of_the_other_tools_lead_to_the_node(tmp_path: Path) -> None:
    cert, key, password = tmp_path / "cert", tmp_path / "key", tmp_path / "password"
    plain, port, *_ = {free_port() for _ in range(4)}
    password.write_text("secret\n")
    make = (
        "openssl req -x509 -newkey ed25519 -nodes -subj /CN=node -addext basicConstraints=CA:FALSE"
    )
    subprocess.run([*make.split(), "-out", cert, "-keyout", key], check=True)
    options = f"--tls-port {port} --tls-cert-file {cert} --tls-key-file {key} --tls-auth-clients no"
    with cairn_kv.server(
        port=plain, options=[*options.split(), "--requirepass", "secret", "--memory", "256mb"]
    ) as url:
        for way in (
            f"--port {plain} --requirepass secret",
            f"--url {url} --user default --requirepass-file {password}",
            f"--port {port} --tls --requirepass secret",
            f"--url rediss://:secret@127.0.0.1:{port},localhost:{port} --cacert {cert}",
        ):
            assert Tool("db")("info", "0", *way.split())["keys"] == 0
        assert "WRONGPASS" in Tool("db").refusal("list", "--url", url, "--requirepass", "wrong")


def test_a_second_rollback_keeps_the_first_undo(db: Tool, near_url: str, prefix: str) -> None:
    with cairn_kv.connect(f"{near_url}/{prefix}") as own:
        db("snapshot", prefix, "empty")
        own.set("plan", "work")
        first, second, _ = [db("rollback", prefix, "empty")["undo"] for _ in range(3)]
        own.set("plan", "later")
        assert db("rollback", prefix, first)["undo"] == second
        assert own.get("plan") == b"work"
        own.execute_command("CAIRN.DB", "SET", "KEEP", 4)
        assert db("rollback", prefix, second)["undo"] == first
        assert own.get("plan") == b"later"
        assert db("log", prefix)["log"][3]["name"] == "empty"


def test_a_wrong_name_is_noticed(db: Tool, near_url: str, prefix: str) -> None:
    for words in ("db info", "mcp --db", "model list --db"):
        assert "letters" in Tool(*words.split()).refusal("my agent", "--url", near_url, code=2)
    for line in (
        "info %",
        "log %",
        "diff %",
        "diff 0 --against %",
        "rollback % s",
        "drop % s",
        "merge %",
        "merge %/run",
        "info %/run",
        "forget %",
        "forget % --yes",
        "forget %/run",
    ):
        assert f"no such database: {prefix}" in db.refusal(*line.replace("%", prefix).split())
    assert "no such database" in db.refusal("forget", 471_147, "--yes")
    for name in prefix, f"{prefix}/run":
        assert db("forget", name, "--yes", "--if-exists")["existed"] is False
    assert "no such database" in db.refusal("branch", f"{prefix}-new", "run", code=0)
    assert db("info", f"{prefix}-new")["keys"] == 0
    assert "had no keys" in db.text("snapshot", prefix, "s")
    assert re.search("had no keys.*db erase", db.text("forget", prefix, "--yes"))
    assert "no such database" in db.refusal("info", prefix)


def test_erasure_finds_the_bases_that_a_rollback_could_restore(
    db: Tool, near: Client, prefix: str
) -> None:
    near.execute_command("CAIRN.IN", prefix, "SET", "secret", "x")
    branch = db("branch", prefix, "run")["branch"]
    for name in prefix, branch:
        near.execute_command("CAIRN.IN", name, "DEL", "secret")
    snapshot = db("snapshot", prefix, "s")["db"]
    db("merge", branch)
    erase = ["erase", prefix, "--only", "secret", "--yes"]
    assert "the merge base of the branch run" in db.refusal(*erase)
    near.execute_command("CAIRN.IN", snapshot, "CAIRN.DB", "FORGET")
    assert "has no key" in db.refusal(*erase)
