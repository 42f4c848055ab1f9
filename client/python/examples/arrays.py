"""A NumPy array that outlives its process. Run this repeatedly or concurrently.

python arrays.py redis://localhost:6379
"""

import sys

import numpy as np

import cairn_kv

cairn = cairn_kv.connect(sys.argv[1])
if not cairn.exists("embeddings"):
    print("computing")
    cairn.put_array("embeddings", np.random.default_rng(0).random((10_000, 384), np.float32))

embeddings = cairn.array("embeddings")
print(embeddings.shape, "in place" if cairn.reads_in_place() else "copied")
