"""The search service's specification: ports, endpoints and environment variables."""

from cluster.spec import EnvironmentVariable, PortSpec, ServiceSpec, StandardPort

_ELASTICSEARCH = "search.elasticsearch_clients"

SPEC = ServiceSpec(
    name="search",
    aliases=("opensearch", "elasticsearch"),
    protocols="OpenSearch",
    service="services.search.main:SearchService",
    config="services.search.config:SearchConfig",
    processes=3,
    first_port=700,
    further_ports=(310, 320, 330, 340),
    has_placement=True,
    standard_port=9200,
    endpoints={"search": "", "opensearch": "http://"},
    more_ports={"peer": PortSpec("search.peer_listen", 1, 9300, is_inner=True)},
    has_members=True,
    local_settings=("search.zone",),
    standard_ports=(StandardPort("opensearch", "opensearch", 9200),),
    environment=(
        EnvironmentVariable(
            "OPENSEARCH_URL", "opensearch", takes_all=False, related=("ELASTIC_CLOUD_ID", "ELASTIC_API_KEY")
        ),
        EnvironmentVariable("ELASTICSEARCH_URL", "opensearch", takes_all=False, if_setting=_ELASTICSEARCH),
        EnvironmentVariable("OPENSEARCH_CA_CERTS", file="ca"),
    ),
    alias_settings={"elasticsearch": _ELASTICSEARCH},
    examples=("curl {opensearch}/_cat/indices",),
    command="load files into search indexes, and query them",
    is_optional=True,
    real_time_uses="`now` in queries",
    extra_modules=("tantivy", "numpy", "re2"),
)
