"""LlamaIndex's vector store."""

from __future__ import annotations

from llama_index.core.schema import NodeRelationship, RelatedNodeInfo, TextNode
from llama_index.core.vector_stores import MetadataFilter, MetadataFilters, VectorStoreQuery
from llama_index.vector_stores.redis import RedisVectorStore
from redisvl.schema import IndexSchema

from conftest import Nodes
from memories import DIMS, MEMORIES, embed

SCHEMA = {
    "index": {"name": "llama", "prefix": "llama"},
    "fields": [
        *({"name": name, "type": "tag"} for name in ("id", "doc_id", "place")),
        {"name": "text", "type": "text"},
        {"name": "vector", "type": "vector", "attrs": {"dims": DIMS, "algorithm": "flat"}},
    ],
}


def test_nodes_are_found_filtered_and_deleted(nodes: Nodes) -> None:
    def store() -> RedisVectorStore:
        return RedisVectorStore(schema=IndexSchema.from_dict(SCHEMA), redis_url=nodes.url)

    def best(question: str, filters: MetadataFilters | None = None) -> str:
        query = VectorStoreQuery(embed([question])[0], similarity_top_k=1, filters=filters)
        return str(store().query(query).nodes[0].text)

    texts = list(MEMORIES)
    store().add(
        [
            TextNode(
                text=text,
                embedding=vector,
                metadata={"place": f"p-{at}"},
                relationships={NodeRelationship.SOURCE: RelatedNodeInfo(node_id=f"source-{at}")},
            )
            for at, (text, vector) in enumerate(zip(texts, embed(texts), strict=True))
        ]
    )
    nodes.crash()
    assert [best(question) for question in MEMORIES.values()] == texts
    elsewhere = MetadataFilters(filters=[MetadataFilter(key="place", value="p-2")])
    assert best("food", elsewhere) == texts[2]
    store().delete("source-0")
    assert best(MEMORIES[texts[0]]) != texts[0]
