"""The registry's console views."""

from typing import Any

from plugin.views import ApiTable, ApiView

OUTPUT_MAX = 200


def _format_health(endpoint: Any) -> str:
    why = "; ".join(check["output"] for check in endpoint["checks"] if check["health"] != "PASSING")
    return f"{endpoint['health'].lower()}{why and f': {why[:OUTPUT_MAX]}'}"


VIEWS = (
    ApiView(
        "Services",
        "/v1/registry/services",
        "services",
        {"Service": "name", "Instances": "instances", "Healthy": "passing"},
        none="Nothing is registered.",
        details=ApiTable(
            "/v1/registry/services/{name}/instances",
            "endpoints",
            {
                "Instance": lambda endpoint: endpoint["instance"]["id"],
                "Address": lambda endpoint: f"{endpoint['address']}:{endpoint['instance']['port']}",
                "Health": _format_health,
            },
        ),
    ),
)
