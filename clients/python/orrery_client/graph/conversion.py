"""Converts between a stored graph and NetworkX."""

from typing import Any

from orrery_client.graph.elements import Edge, Node, ReverseEdge
from orrery_client.graph.reader import Reader

LABEL = "@label"
"""The attribute of a NetworkX node that has its label. No property can have this name."""


def from_networkx(graph: Any, label: str, edge_type: str) -> list[Node | Edge]:
    """Returns the nodes and edges of a NetworkX graph. Raises ValueError for parallel edges of one type."""
    nodes = []
    for node, data in graph.nodes(data=True):
        properties = {name: value for name, value in data.items() if name != LABEL}
        nodes.append(Node(node, data.get(LABEL, label), properties))
    if graph.is_multigraph():
        rows = graph.edges(keys=True, data=True)
    else:
        rows = ((source, target, None, data) for source, target, data in graph.edges(data=True))
    edges: dict[object, Edge] = {}
    for source, target, key, data in rows:
        type_name = key if isinstance(key, str) else edge_type
        identity = (source, type_name, target)
        if identity in edges:
            raise ValueError(f"the parallel edges from {source!r} to {target!r} need their types as string keys")
        edges[identity] = Edge(source, type_name, target, dict(data))
    elements: list[Node | Edge] = [*nodes, *edges.values()]
    if not graph.is_directed():
        without_loops = [edge for edge in edges.values() if edge.source != edge.target]
        elements += (ReverseEdge(edge.target, edge.type, edge.source, edge.properties) for edge in without_loops)
    return elements


async def to_networkx(reader: Reader) -> Any:
    """Returns a `MultiDiGraph` whose edge keys are the types."""
    try:
        import networkx as nx  # An optional dependency.
    except ImportError:
        raise ImportError("to_networkx needs NetworkX: pip install networkx") from None
    graph = nx.MultiDiGraph()
    async for records in reader.scan([reader.keys.prefix("node")]):
        graph.add_nodes_from((node.id, node.properties | {LABEL: node.label}) for node in reader.decode_nodes(records))
    async for links in reader.scan_links([reader.keys.prefix("out")]):
        graph.add_edges_from((link.node, link.neighbor, link.type, link.to_edge().properties) for link in links)
    return graph
