"""SNS topics, their subscriptions, and the delivery of messages."""
