"""Unit vectors and their exact nearest neighbours."""

import gzip
from pathlib import Path

import numpy as np

FASHION = Path("/usr/share/datasets/fashion-mnist/train-images-idx3-ubyte.gz")
K = 10
TOPICS = 256
CHUNK = 50_000


def unit(vectors: np.ndarray) -> np.ndarray:
    vectors = vectors.astype(np.float32)
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


def load(name: str) -> np.ndarray:
    if name != "fashion":
        return unit(np.load(name))
    pixels = np.frombuffer(gzip.decompress(FASHION.read_bytes()), np.uint8, offset=16)
    return unit(pixels.reshape(-1, 784))


def stretched(real: np.ndarray, count: int) -> np.ndarray:
    """Returns `count` vectors, padding the real ones with mixtures of same-topic pairs."""
    if count <= len(real):
        return real[:count]
    draw = np.random.default_rng(1)
    by_topic = np.argsort((real @ real[:TOPICS].T).argmax(axis=1), kind="stable")
    vectors = np.resize(real, (count, real.shape[1]))
    for start in range(len(real), count, CHUNK):
        first = draw.integers(len(real), size=min(CHUNK, count - start))
        second = (first + draw.integers(1, 100, size=len(first))) % len(real)
        vectors[start : start + CHUNK] = unit(real[by_topic[first]] + real[by_topic[second]])
    return vectors


def neighbours(vectors: np.ndarray, queries: np.ndarray, nth: int = 1) -> list[set[int]]:
    """Returns the indexes of the nearest neighbours among every nth vector."""
    cosines = queries @ vectors[::nth].T
    count = min(K, cosines.shape[1])
    return [set((np.argpartition(row, -count)[-count:] * nth).tolist()) for row in cosines]
