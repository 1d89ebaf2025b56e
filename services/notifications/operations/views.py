"""The console's view of the SNS topics, with the subscriptions of each."""

from plugin.views import ApiTable, ApiView

VIEWS = (
    ApiView(
        "SNS topics",
        "/v1/notifications/topics?prefix={prefix}&limit={limit}&page_token={start}",
        "topics",
        {"Topic": "name", "Subscriptions": "subscription_count", "Pending deliveries": "pending"},
        none="There are no topics. `aws sns create-topic` creates one.",
        next="next_page_token",
        details=ApiTable(
            "/v1/notifications/topics/{name}",
            "subscriptions",
            {
                "Pending": lambda row: row["pending"] if row["confirmed"] else "not confirmed",
                "Discarded": "discarded",
                "Endpoint": "endpoint",
                "Error": "error",
                "ARN": "arn",
            },
        ),
    ),
)
