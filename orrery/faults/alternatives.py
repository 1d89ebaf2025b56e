"""The operations that common clients send under another name than that of their method, so that a rule misses them."""

from cluster.deployment.catalog import import_service_module, services_with_module
from cluster.pipeline.request_pattern import RequestPattern
from plugin.alternatives import Alternative

ALTERNATIVES: list[Alternative] = [
    alternative
    for service in services_with_module("operations.alternatives")
    for alternative in import_service_module(service, "operations.alternatives").ALTERNATIVES
]


def describe_missed_alternatives(pattern: RequestPattern) -> list[str]:
    """Returns a sentence with a remedy for each operation that the pattern matches without its alternative."""
    pattern = pattern._replace(resource="*")
    sentences = []
    for each in ALTERNATIVES:
        if pattern.matches(each.protocol, each.expected, ()) and not pattern.matches(each.protocol, each.sent, ()):
            remedy = f"{each.protocol}:{each.pattern} matches both" if each.pattern else "add a rule for it too"
            sentences.append(f"the rule does not match {each.sent}, which {each.client} sends; {remedy}")
    return sentences
