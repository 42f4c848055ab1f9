"""A recommendation model that serves while it learns, publishes a bad version and rolls back.

    python recommend.py [URL]

A score is the weighted product of a user's and an item's embedding. The embeddings are tables, and
the weights are a model whose versions name the tables' snapshots.
"""

import sys
import threading
import time
from contextlib import ExitStack

import numpy as np

import cairn_kv

USERS, ITEMS, WIDTH = 300, 200, 8
RATE = 0.2

rng = np.random.default_rng(0)
TASTES, TRAITS = rng.normal(size=(USERS, 2)), rng.normal(size=(ITEMS, 2))


def ratings(count: int) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Draw distinct users and items, and their true ratings."""
    generator = np.random.default_rng()
    users, items = generator.permutation(USERS)[:count], generator.permutation(ITEMS)[:count]
    return users, items, (TASTES[users] * TRAITS[items]).sum(axis=1).astype("float32")


class Trainer:
    def __init__(self, cairn: cairn_kv.Client) -> None:
        self.model = cairn.model("recommender")
        # The tables have their own database, so rolling it back leaves the model's versions alone.
        self.tables = cairn.database("embeddings")
        self.weights = np.ones(WIDTH, "float32")
        for name, count in ("users", USERS), ("items", ITEMS):
            self.tables.table(name).load(rng.normal(0, 0.1, (count, WIDTH)).astype("float32"))

    def learn(self, steps: int, *, sign: int = 1) -> None:
        for _ in range(steps):
            users, items, truth = ratings(ITEMS)
            u, i = self.tables.gather({"users": users, "items": items}).values()
            step = RATE * np.clip(sign * truth - u * i @ self.weights, -1, 1)[:, None]
            new_u, new_i = u + step * i * self.weights, i + step * u * self.weights
            self.tables.update_tables({"users": (users, new_u), "items": (items, new_i)})
            self.weights += (step * u * i).mean(axis=0)

    def snapshot(self, name: str) -> None:
        self.tables.snapshot(name)
        files = {"dense.safetensors": {"weights": self.weights}}
        self.model.load(name, files, snapshot=name, database="embeddings")

    def roll_back(self) -> None:
        """Serve the previous version again, and continue training from it."""
        self.model.rollback()
        with self.model.open() as version:
            self.tables.rollback(version.snapshot)
            self.weights = version.arrays()["weights"].copy()


class Server:
    """Follows the current version. It could run in any process, on any machine."""

    def __init__(self, cairn: cairn_kv.Client) -> None:
        self._stop = threading.Event()
        self._versions = cairn.model("recommender").follow(self._stop)
        self.version = next(self._versions)
        self._follower = threading.Thread(target=self._follow, daemon=True)
        self._follower.start()

    def _follow(self) -> None:
        for version in self._versions:
            self.version = version

    def score(self, users: np.ndarray, items: np.ndarray) -> tuple[str, np.ndarray]:
        version = self.version  # Read it once, so that weights and tables belong together.
        u, i = version.database.gather({"users": users, "items": items}).values()
        return version.name, u * i @ version.arrays()["weights"]

    def wait_for(self, name: str) -> None:
        while self.version.name != name:
            time.sleep(0.001)

    def close(self) -> None:
        self._stop.set()
        self._follower.join()


def report(server: Server, name: str) -> None:
    server.wait_for(name)
    users, items, truth = ratings(ITEMS)
    served, scores = server.score(users, items)
    print(f"serving {served}: correlation with the ratings {np.corrcoef(scores, truth)[0, 1]:.1f}")


def main(url: str) -> None:
    with cairn_kv.connect(url) as cairn:
        if cairn.model("recommender").versions():
            sys.exit("This server has a model 'recommender' already. Use another, or give no URL.")
        trainer = Trainer(cairn)
        trainer.snapshot("untrained")
        trainer.model.switch("untrained")
        server = Server(cairn)
        report(server, "untrained")

        for name, sign in ("good", 1), ("bad", -1):  # A bug flips the ratings.
            trainer.learn(60, sign=sign)
            trainer.snapshot(name)
            trainer.model.switch(name)
            report(server, name)

        trainer.roll_back()
        report(server, "good")
        server.close()


if __name__ == "__main__":
    with ExitStack() as stack:
        main(sys.argv[1] if sys.argv[1:] else stack.enter_context(cairn_kv.server()))
