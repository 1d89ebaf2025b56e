"""Measures ranking quality on the Cranfield collection. It states no license, so this repository has no copy."""

import math
import re
from pathlib import Path
from statistics import mean

from bench.search.load import index_documents
from bench.search.servers import Server

DEPTH = 10
REPOSITORY = "https://github.com/oussbenk/cranfield-trec-dataset"
DOCUMENTS_FILE = "cran.all.1400.xml"
CREDIT = (
    "The 1,400 abstracts, 225 queries and relevance judgments are those of Cyril Cleverdon's Cranfield experiments, in "
    f"the TREC format of <{REPOSITORY}>."
)


def _elements(name: str, text: str) -> list[str]:
    return [each.strip() for each in re.findall(f"<{name}>(.*?)</{name}>", text, re.DOTALL)]


def _discounted_gain(gains: list[int]) -> float:
    return sum(gain / math.log2(rank + 2) for rank, gain in enumerate(gains[:DEPTH]))


def ndcg(server: Server, checkout: Path) -> float:
    """Returns the mean nDCG@10 of `match` queries on the abstracts, with the standard analyzer."""
    corpus = (checkout / DOCUMENTS_FILE).read_text()
    texts = zip(_elements("docno", corpus), _elements("text", corpus), strict=True)
    index_documents(
        server, "cranfield", {"text": {"type": "text"}}, [(number, {"text": text}) for number, text in texts]
    )
    judgments: dict[int, dict[str, int]] = {}
    for line in (checkout / "cranqrel.trec.txt").read_text().splitlines():
        if fields := line.split():
            judgments.setdefault(int(fields[0]), {})[fields[2]] = max(0, int(fields[3]))
    scores = []
    # The judgments refer to the position of a query in the file, not to its <num> element.
    for position, query in enumerate(_elements("title", (checkout / "cran.qry.xml").read_text()), 1):
        body = {"query": {"match": {"text": query}}, "size": DEPTH, "_source": False}
        hits = server.request("POST", "/cranfield/_search", body)["hits"]["hits"]
        gains = judgments[position]
        ideal = _discounted_gain(sorted(gains.values(), reverse=True))
        scores.append(_discounted_gain([gains.get(hit["_id"], 0) for hit in hits]) / ideal)
    return mean(scores)
