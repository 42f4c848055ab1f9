"""Our backend, under LangChain's standard tests for backends of deepagents, and under an agent."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import cairn_kv
import pytest
from cairn_kv.deepagents import CairnBackend
from cairn_kv.langgraph import CairnSaver, FileChange
from deepagents import create_deep_agent
from deepagents.backends import StoreBackend
from deepagents.backends.protocol import ExecuteResponse, SandboxBackendProtocol
from langchain_core.language_models.fake_chat_models import GenericFakeChatModel
from langchain_core.messages import AIMessage
from langchain_tests.integration_tests import SandboxIntegrationTests
from langgraph.store.memory import InMemoryStore

from conftest import Nodes

RELATIVE = "wants relative paths, which BackendProtocol.glob forbids"
NEWLINE = "wants pages without their last newline, which deepagents' slice_read_response keeps"
LEFT_OUT = {
    "test_edit_multiple_occurrences_without_replace_all": "wants another text than deepagents' own",
    "test_aread_large_text_payload_paginated_roundtrip": NEWLINE,
    "test_write_read_download_large_text_with_escaped_content": NEWLINE,
    "test_awrite_aread_adownload_large_text_with_escaped_content": NEWLINE,
    "test_write_existing_file_fails": "BackendProtocol.write replaces a file",
    "test_download_error_permission_denied": "files have no modes",
    "test_ls_lists_nested_directories": "there are no empty directories",
    "test_glob_with_directories": "wants directories, which BackendProtocol.glob forbids",
    "test_glob": RELATIVE,
    "test_glob_basic_pattern": RELATIVE,
    "test_glob_hidden_files_explicitly": RELATIVE,
    "test_glob_with_character_class": RELATIVE,
    "test_glob_with_question_mark": RELATIVE,
}


class WithShell(CairnBackend, SandboxBackendProtocol):
    """Adds the shell that the standard tests need. It operates on a copy of the files."""

    root: Path

    def execute(self, command: str, *, timeout: int | None = None) -> ExecuteResponse:
        shutil.rmtree(self.root)
        self.root.mkdir()
        for file in self.download_files(self._tree(str(self.root))):
            Path(file.path).parent.mkdir(parents=True, exist_ok=True)
            Path(file.path).write_bytes(file.content)
        done = subprocess.run(["bash", "-c", command], capture_output=True, text=True, timeout=60)
        files = filter(Path.is_file, self.root.rglob("*"))
        self.upload_files([(str(file), file.read_bytes()) for file in files])
        return ExecuteResponse(done.stdout + done.stderr, done.returncode)


class TestStandard(SandboxIntegrationTests):
    @pytest.fixture(scope="class")
    def sandbox(self, started: Nodes) -> Iterator[WithShell]:
        with cairn_kv.connect(started.url) as client:
            yield WithShell(client)

    @pytest.fixture(autouse=True)
    def sandbox_test_root(self, request: Any, sandbox: WithShell, tmp_path: Path) -> str:
        name = request.node.originalname
        if "execute" in name:
            pytest.skip("tests the shell alone, and the backend has none")
        if name in LEFT_OUT:
            request.applymarker(pytest.mark.xfail(reason=LEFT_OUT[name], strict=True))
        sandbox.root = tmp_path
        return str(tmp_path)


@pytest.fixture
def client(nodes: Nodes) -> Iterator[cairn_kv.Client]:
    with cairn_kv.connect(nodes.url) as made:
        yield made


def test_it_lists_finds_and_deletes_as_the_store_backend(client: cairn_kv.Client) -> None:
    paths = ["/a.py", "/a/b.py", "/a/b/c.txt", "/a/.env", "/a-b/d.py", "/ä {x}/1.txt", "/a/2.txt"]
    patterns = ["*", "*.py", "/*.py", "**/*.txt", ".*", "[12].txt", "?.{py,txt}", "b/*", "../*"]

    def told(backend: Any) -> Iterator[object]:
        backend.upload_files([(path, f"tea\nin {path}".encode()) for path in sorted(paths)])
        for gone in ("/nothing", "/a/b", "/a.py", "/a/", "/"):
            yield backend.delete(gone)
            for top in ("/", "/a", "/a/", "/a/b.py", "/nothing"):
                yield [(one["path"], one["is_dir"], one["size"]) for one in backend.ls(top).entries]
                for pattern in patterns:
                    found = backend.glob(pattern, top)
                    yield found.error, sorted(one["path"] for one in found.matches or ())
                    yield backend.grep("in /a", top, pattern, max_count=2)

    theirs = StoreBackend(store=InMemoryStore(), namespace=lambda _: ("files",))
    assert list(told(CairnBackend(client))) == list(told(theirs))


def test_edits_at_the_same_time_all_take_effect(client: cairn_kv.Client) -> None:
    backend = CairnBackend(client)
    backend.write("/todo", "".join(f"[ ] {number}\r\n" for number in range(16)))
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda n: backend.edit("/todo", f"[ ] {n}\n", f"[x] {n}\n"), range(16)))
    [file] = backend.download_files(["/todo"])
    assert file.content.decode() == "".join(f"[x] {number}\r\n" for number in range(16))


class Scripted(GenericFakeChatModel):
    def bind_tools(self, *_: Any, **__: Any) -> Any:
        return self


async def test_an_agent_keeps_files_in_its_branch(nodes: Nodes, client: cairn_kv.Client) -> None:
    def turn(tool: str, **args: str) -> list[AIMessage]:
        call = {"name": tool, "args": {"file_path": "/notes.md", **args}, "id": tool}
        return [AIMessage("", tool_calls=[call]), AIMessage("Done.")]

    turns = turn("write_file", content="green tea")
    turns += turn("edit_file", old_string="green", new_string="black")
    backend = CairnBackend(client, require_database=True)
    model = Scripted(messages=iter(turns))
    agent = create_deep_agent(model, backend=backend, checkpointer=CairnSaver(client))
    config = {"configurable": {"thread_id": "t", "cairn_database": "ada"}}
    agent.invoke({"messages": "Note it."}, config)
    async with backend.branch(config) as run:
        await agent.ainvoke({"messages": "Change it."}, run.config)
        assert run.diff().files == [
            FileChange("deepagents", "/notes.md", b"green tea", b"black tea")
        ]
        assert backend.database("ada").read("/notes.md").file_data["content"] == "green tea"
        nodes.crash()
    assert backend.database("ada").read("/notes.md").file_data["content"] == "black tea"
    assert len(agent.get_state(config).values["messages"]) == 8
    assert backend.database("bob").ls("/").entries == []
