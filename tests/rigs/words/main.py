"""Indexes and searches real texts with Cairn and with tantivy, in one run. See README.md."""

import argparse
import gzip
import re
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path

import kit
import tantivy

WORDS = 71
BATCH = 32
# Cairn starts to consolidate an index within two seconds of its last write.
IDLE_SECONDS = 3
STOP_WORDS = re.findall(
    r"\w+",
    "a an and are as at be but by for if in into is it no not of on or such that the their "
    "then there these they this to was will with",
)


def read_texts(dictionary: Path, count: int) -> list[str]:
    """Splits the dictionary into texts, wrapping around with shifted boundaries."""
    words = re.findall("[A-Za-z]{2,30}", gzip.decompress(dictionary.read_bytes()).decode("latin-1"))
    end = (len(words) // WORDS - 2) * WORDS + 5
    return [" ".join(words[at % end : at % end + WORDS]) for at in range(0, count * WORDS, WORDS)]


def queries_of(texts: list[str]) -> dict[str, list[tuple[str, str]]]:
    """Returns twenty queries of each kind, in Cairn's and tantivy's syntax."""
    words = " ".join(texts[:: len(texts) // 5000 + 1]).lower().split()
    ranked = [word for word, _ in Counter(words).most_common() if word not in STOP_WORDS]
    pairs = (pair for pair, _ in Counter(pairwise(words)).most_common(5000))
    phrases = [f'"{a} {b}"' for a, b in pairs if a != b and not {a, b} & {*STOP_WORDS}][:20]
    fives = [ranked[at:100:20] for at in range(20)]
    return {
        "a frequent word": [(five[0], five[0]) for five in fives],
        "two": [(" ".join(five[:2]), " AND ".join(five[:2])) for five in fives],
        "any of five": [("|".join(five), " OR ".join(five)) for five in fives],
        "a phrase": [(phrase, phrase) for phrase in phrases],
        "a rare word": [(word, word) for word in ranked[2000:2020]],
    }


class Cairn(kit.Node):
    """A standalone node and a connection to it."""

    def wait_until_ready(self) -> None:
        super().wait_until_ready()
        self.connection = self.connect()

    def send(self, *commands: tuple) -> list:
        """Pipelines commands and returns the last reply."""
        return self.connection.pipeline(commands)[-1]

    def write(self, commands: list[tuple]) -> str:
        """Sends commands in batches and returns a throughput and latency summary."""
        waits = [
            seconds(lambda at=at: self.send(*commands[at : at + BATCH]))
            for at in range(0, len(commands), BATCH)
        ]
        p999, longest = kit.percentile(waits, 99.9) * 1000, max(waits) * 1000
        pace = len(commands) / sum(waits)
        return f"{pace:,.0f} a second; a batch p99.9 {p999:.1f} ms, at most {longest:.1f}"

    def index_bytes(self) -> float:
        facts = self.send(("FT.INFO", "texts"))
        return float(facts[facts.index(b"total_index_memory_sz_mb") + 1]) * 2**20

    def await_consolidation(self) -> str:
        """Waits until the index stops changing, and returns a summary."""
        begun = changed = time.perf_counter()
        size = self.index_bytes()
        while time.perf_counter() - changed < IDLE_SECONDS:
            time.sleep(0.1)
            if size != (size := self.index_bytes()):
                changed = time.perf_counter()
        return f"{size / 1e6:.1f} MB after {changed - begun:.1f} s"

    def search(self, query: str) -> list:
        return self.send(("FT.SEARCH", "texts", query, "NOCONTENT", "DIALECT", 2))


def seconds(work: Callable[[], object]) -> float:
    begun = time.perf_counter()
    work()
    return time.perf_counter() - begun


def fill_tantivy(directory: Path, texts: list[str]) -> tantivy.Index:
    """Indexes on one thread, with stop words, stemming and positions as in Cairn."""
    schema = tantivy.SchemaBuilder().add_text_field("text", tokenizer_name="english").build()
    index = tantivy.Index(schema, str(directory))
    analysis = tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.simple()).filter(
        tantivy.Filter.lowercase()
    )
    analysis = analysis.filter(tantivy.Filter.custom_stopword(STOP_WORDS)).filter(
        tantivy.Filter.stemmer("english")
    )
    index.register_tokenizer("english", analysis.build())
    begun, writer = time.perf_counter(), index.writer(num_threads=1)
    for text in texts:
        writer.add_document(tantivy.Document(text=text))
    writer.commit()
    writer.wait_merging_threads()
    pace, size = (
        len(texts) / (time.perf_counter() - begun),
        sum(it.stat().st_size for it in directory.iterdir()),
    )
    print(f"tantivy: {size / 1e6:.1f} MB; {pace:,.0f} a second")
    index.reload()
    return index


def compare(cairn: Cairn, index: tantivy.Index, kind: str, queries: list[tuple[str, str]]) -> None:
    """Compares throughput for top-10 queries with total counts, in interleaved runs."""
    searcher = index.searcher()
    sides = (
        lambda: sum(cairn.search(ours)[0] for ours, _ in queries),
        lambda: sum(
            searcher.search(index.parse_query(theirs, ["text"]), 10).count for _, theirs in queries
        ),
    )
    slices = [[len(queries) / seconds(side) for side in sides] for _ in range(15)]
    ours, theirs = (kit.percentile(side, 50) for side in zip(*slices, strict=True))
    matches = " and ".join(f"{side() // len(queries):,}" for side in sides)
    print(f"{kind:16} {ours:7,.0f} {theirs:7,.0f} a second: {ours / theirs:.2f}; {matches} matches")


def measure(cairn: Cairn, index: tantivy.Index, texts: list[str]) -> None:
    cairn.send(("FT.CREATE", "texts", "SCHEMA", "text", "TEXT"))
    pace = cairn.write([("HSET", f"t:{at}", "text", text) for at, text in enumerate(texts)])
    # A snapshot keeps the segments as the writes have left them.
    cairn.send(("CAIRN.SNAPSHOT", "CREATE", "written"))
    print(f"Cairn: {cairn.index_bytes() / 1e6:.1f} MB; {pace}")
    queries = queries_of(texts)
    for kind, own in queries.items():
        compare(cairn, index, kind, own)
    cairn.send(("CAIRN.SNAPSHOT", "DROP", "written"))
    print("consolidated:", cairn.await_consolidation())
    for kind, own in queries.items():
        compare(cairn, index, kind, own)
    some = range(0, len(texts), len(texts) // 3000 + 1)
    print("replaced:", cairn.write([("HSET", f"t:{at}", "text", texts[at - 1]) for at in some]))
    print("deleted:", cairn.write([("DEL", f"t:{at}") for at in some]))
    query = queries["two"][0][0]
    answer = cairn.search(query)
    cairn.kill()
    begun = time.perf_counter()
    cairn.start()
    cairn.wait_until_ready()
    assert cairn.search(query) == answer
    print(f"the same answer {(time.perf_counter() - begun) * 1000:.0f} ms after kill -9")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--texts", type=int, default=100_000)
    parser.add_argument("--dictionary", type=Path, default=Path("/usr/share/dictd/gcide.dict.dz"))
    options = parser.parse_args()
    texts = read_texts(options.dictionary, options.texts)
    print(f"{len(texts):,} texts: {sum(map(len, texts)) / 1e6:.1f} MB; {tantivy.__version__}")
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm") as ours,
        tempfile.TemporaryDirectory(dir="/dev/shm") as theirs,
    ):
        index = fill_tantivy(Path(theirs), texts)
        with Cairn(Path(ours, "data"), {"memory": "4gb"}) as cairn:
            measure(cairn, index, texts)


if __name__ == "__main__":
    main()
