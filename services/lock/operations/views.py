"""The lock service's console views."""

from plugin.views import ApiTable, ApiView

VIEWS = (
    ApiView(
        "Locks and elections",
        "/v1/lock/locks?prefix={prefix}&limit={limit}&page_token={start}",
        "locks",
        {"Name": "name", "Holders and waiters": "places"},
        none="No locks are held.",
        next="next_page_token",
        details=ApiTable(
            "/v1/lock/locks/{name}",
            "queue",
            {
                "": lambda place: "holds" if place["granted"] else "waits",
                "Who": lambda place: place["owner"] or f"session {place['session_id']}",
                "Mode": "mode",
                "Token": "token",
            },
        ),
    ),
)
