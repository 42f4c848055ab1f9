"""Recall and latency of `cairn mcp` with a local model. See README.md."""

import argparse
import hashlib
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import cairn_kv
import kit
import numpy as np

HERE = Path(__file__).parent
PARAPHRASES, NAMES = 1, 2
METHODS = ["words", "meaning", "both"]
READY_TIMEOUT_S = 600
# Vectors are stored with half precision.
TOLERANCE = 2e-4
REFERENCE_MODEL = "sentence-transformers/all-MiniLM-L6-v2"
UNREADABLE = [
    ("ฉันชอบดื่มชาเขียวตอนเช้า", "พรุ่งนี้รถไฟออกเวลาเก้าโมง"),
    ("Я люблю зелёный чай", "Поезд уходит завтра утром"),
    ("The user wrote: 喜欢绿茶", "The user wrote: 讨厌咖啡"),
]


def read_rows(name: str) -> list[list[str]]:
    lines = (HERE / name).read_text().splitlines()
    return [line.split(" | ") for line in lines if not line.startswith("#")]


ROWS, HELD_OUT = read_rows("questions.txt"), read_rows("held_out.txt")


class Agent:
    """A minimal MCP client, so that the latency is the server's."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        client = {"name": "rig", "version": "1"}
        self.request("initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=client)
        self.send(method="notifications/initialized")

    def send(self, **message: Any) -> None:
        print(json.dumps({"jsonrpc": "2.0", **message}), file=self.process.stdin, flush=True)

    def request(self, method: str, **params: Any) -> Any:
        self.send(id=time.monotonic_ns(), method=method, params=params)
        return json.loads(self.process.stdout.readline())["result"]

    def __call__(self, tool: str, **arguments: Any) -> Any:
        result = self.request("tools/call", name=tool, arguments=arguments)
        assert not result.get("isError"), result
        return json.loads(result["content"][0]["text"])

    def await_ready(self) -> None:
        deadline = time.monotonic() + READY_TIMEOUT_S
        while (note := self("recall", query="ready").get("note")) and "cannot read" not in note:
            assert time.monotonic() < deadline, note
            time.sleep(1)


@contextmanager
def started(url: str, model: str | None) -> Iterator[Agent]:
    line = [os.environ["CAIRN_BIN"], "mcp", "--url", url, "--embeddings", *filter(None, [model])]
    with subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as child:
        agent = Agent(child)
        agent.await_ready()
        yield agent


def check_embeddings(agent: Agent, db: cairn_kv.Client) -> None:
    for text, wanted in json.loads((HERE / "reference.json").read_text()).items():
        name = agent("remember", text=text)["id"]
        agent.await_ready()
        vector = np.frombuffer(db.hget(min(db.keys(f"mcp:search:*:{name}")), "vector"), "<f2")
        np.testing.assert_allclose(vector[: len(wanted)], wanted, atol=TOLERANCE, err_msg=text)
        agent("delete", kind="memory", name=name)
    print("The embeddings match the reference.")


def check_long_texts(agent: Agent) -> None:
    """The end of a passage counts, though it lies beyond the model's input limit."""
    rows = json.dumps([{"id": number, "ok": True} for number in range(22)])
    ends = {
        "Which pet is there?": "Our beagle puppy barks at the postman and chews on bones",
        "What music is played?": "The orchestra rehearses a cello concerto and a violin sonata",
        "How is the weather?": "Thunderstorms with heavy rain and hail are forecast for tonight",
    }
    for end in ends.values():
        agent("remember", text=f"{rows} {end}")
    for query, end in ends.items():
        best, *others = agent("recall", query=query, by="meaning")["memories"]
        assert best["text"].endswith(end), (query, best)
        assert all(one["similarity"] < best["similarity"] for one in others), (query, others)
    print("The ends of long passages are found.")


def check_unreadable_texts(agent: Agent) -> None:
    """Unrelated texts in scripts that the model lacks are neither duplicates nor results."""
    for texts in UNREADABLE:
        for text in texts:
            result = agent("remember", text=text)
            assert "near_duplicate" not in result, result
            assert "paraphrase-multilingual" in result["note"], result
        result = agent("recall", query=texts[0])
        assert result["memories"][0]["text"] == texts[0], result
        assert "cannot read" in result["note"], result
    assert "cannot read" in agent("write_file", path="f", text=UNREADABLE[0][0])["note"]
    assert "note" not in agent("remember", text="Zoë's café in Łódź serves a flat white for €3 ☕")
    print("Unreadable texts are pointed out.")


def measure(agent: Agent, by: str, rows: list[list[str]] = ROWS) -> dict[int, float]:
    """Print a line of results, and return recall@3 for each kind of question."""
    recall, times_ms, cells = {}, [], []
    for column, label in (PARAPHRASES, "paraphrases"), (NAMES, "names"):
        hits = []
        for row in (row for row in rows if column < len(row)):
            start = time.perf_counter()
            result = agent("recall", query=row[column], by=by)
            times_ms.append((time.perf_counter() - start) * 1000)
            assert result["by"] == by, result
            hits.append(row[0] in [one["text"] for one in result["memories"][:3]])
        if hits:
            recall[column] = sum(hits) / len(hits)
            cells.append(f"{label} {sum(hits)}/{len(hits)}")
    median, p95 = kit.percentile(times_ms, 50), kit.percentile(times_ms, 95)
    print(f"{by:8}", *cells, f"median {median:.1f} ms, p95 {p95:.1f} ms", sep="  ", flush=True)
    return recall


def measure_held_out(agent: Agent) -> None:
    print(f"{len(HELD_OUT)} held-out questions, among {len(ROWS + HELD_OUT)} memories")
    for row in ROWS + HELD_OUT:
        agent("remember", text=row[0])
    for by in METHODS:
        measure(agent, by, HELD_OUT)


def add_filler(db: cairn_kv.Client, count: int) -> None:
    """Add memories of Zipf-distributed words, with random vectors."""
    entry = db.keys("mcp:search:*")[0].decode()
    index, dimensions = entry.rsplit(":", 3)[0], db.hstrlen(entry, "vector") // 2
    random = np.random.default_rng(1)
    common = {word for row in ROWS for word in " ".join(row[:2]).split() if word.islower()}
    words = sorted(word for word in common if word.isascii() and word.isalpha())
    words = random.permutation(words + [f"w{number}" for number in range(10_000)])
    weights = 1 / np.arange(10, len(words) + 10)
    writes = db.pipeline(transaction=False)
    for number, chosen in enumerate(random.choice(words, (count, 10), p=weights / weights.sum())):
        name, text = f"{number:016x}", "The user " + " ".join(chosen)
        writes.hset(f"mcp:memory:{name}", mapping={"text": text, "words": text, "made_us": 1})
        digest = hashlib.sha256(text.encode()).hexdigest()[:12]
        vector = random.normal(size=dimensions).astype("<f2")
        writes.hset(f"{index}:{name}:{digest}:{name}", "vector", vector.tobytes())
        if number % 500 == 0:
            writes.execute()
    writes.execute()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--short", action="store_true", help="only the checks")
    parser.add_argument("--model", help="another model, which is measured but not checked")
    parser.add_argument("--memories", type=int, default=100_000)
    args = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as directory,
        cairn_kv.server(directory, options=["--memory", "64mb" if args.short else "1gb"]) as url,
        cairn_kv.connect(f"{url}/agent") as db,
        started(f"{url}/agent", args.model) as agent,
    ):
        if not args.model:
            other = f"{url}/reference"
            with started(other, REFERENCE_MODEL) as checked, cairn_kv.connect(other) as its_db:
                check_embeddings(checked, its_db)
            with started(f"{url}/limits", None) as checked:
                check_long_texts(checked)
                check_unreadable_texts(checked)
        if not args.short:
            with started(f"{url}/held-out", args.model) as second:
                measure_held_out(second)
        flagged = sum("near_duplicate" in agent("remember", text=row[0]) for row in ROWS)
        print(f"{len(ROWS)} memories, {flagged} mistaken for near duplicates")
        recall = {by: measure(agent, by) for by in (["both"] if args.short else METHODS)}
        if not args.model:
            assert recall["both"][PARAPHRASES] >= 0.9
            assert recall["both"][NAMES] == 1
            assert not flagged
        if not args.short and args.memories > len(ROWS):
            add_filler(db, args.memories - len(ROWS))
            print(f"{args.memories} memories in {db.info('memory')['used_memory_human']}")
            # The first round overlaps the background pass that checks the new memories.
            for by in ["both", *METHODS]:
                measure(agent, by)


if __name__ == "__main__":
    main()
